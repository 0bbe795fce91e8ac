"""Personal data, and signs that turn it into near misses. All numbers and addresses are synthetic."""

SIGNS = [*"0159aK ./:-+()@%_", "", "%40", "\u00a0", "\u2011", "\u0663", "\u017f", "\u212a"]
# Each spelling has a value that is as short as possible.
VALUES = {
    "credit_card": ["4012 8888 8888 1881", "4222222222222", "4012 888 888", "500000000009"],
    "iban": [
        "NO9386011117947",
        "GB82 WEST 1234 5698 7654 32",
        "\u017f\u212a9386011117947",
        "GB82 1234abcdef",
    ],
    "ssn": ["219-09-9999", "219 09 9999", "SSN: 219099999"],
    "email": ["a@example.org", "kim%40example.org", "用户@例子.测试"],
    "ip_address": ["192.0.2.8", "fe80::1", "2001:db8::", "::ffff:192.0.2.8"],
    "phone": ["+44 7700 900461", "+2901234", "+33.1.99.00.12.34", "020 7946 0958", "tel 5550199"],
}
