"""Names and serial numbers are read as openssl, keytool and the broker write them."""

import pytest

from rivven_shared.names.certificates import likely_name, name_key, normal_serial

OURS = r"1.2.840.113549.1.9.1=#16056140622e63,CN=Our CA,O=Wé\, Inc."


@pytest.mark.parametrize(
    "text",
    [
        OURS,
        r"issuer= /O=W\xC3\xA9, Inc./CN=Our CA/emailAddress=a@b.c",
        r'issuer=O = "W\C3\A9, Inc.", CN = Our CA, emailAddress = a@b.c',
        "subject=O=Wé, Inc., CN=Our CA, emailAddress=a@b.c\n",
        r"issuer=emailAddress=a@b.c,CN=Our CA,O=W\C3\A9\, Inc.",
        'Issuer: EMAILADDRESS=a@b.c, CN=Our CA, O="Wé, Inc."',
        "Issuer: O=Wé, Inc., CN=Our CA/emailAddress=a@b.c",
    ],
)
def test_each_tools_spelling_means_the_same_name(text):
    assert name_key(text) == name_key(OURS)
    assert likely_name(text) == OURS


def test_different_names_have_different_keys():
    names = ["CN=a,O=b", "CN=b,O=a", r"CN=a\,O\=b", "CN=a", "CN=a,OU=b", "a", "", " ", "issuer="]
    assert len(set(map(name_key, names))) == len(names)


@pytest.mark.parametrize(
    "text", ["1000", "serial=1000", "00:10:00", "0x1000", "Serial Number: 4096 (0x1000)"]
)
def test_each_tools_spelling_means_the_same_serial(text):
    assert normal_serial(text) == "1000"


@pytest.mark.parametrize("text", ["", "serial=", "0x", "-1", "10g"])
def test_text_that_is_no_serial_is_refused(text):
    with pytest.raises(ValueError, match="serial"):
        normal_serial(text)
