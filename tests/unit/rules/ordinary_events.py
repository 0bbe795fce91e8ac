"""A seeded corpus of events without personal data. Each kind makes the text of one field."""

import base64
import random
import string
import uuid
from datetime import UTC, datetime

DIGITS, CAPITALS = string.digits, string.ascii_uppercase + string.digits
CROCKFORD = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"


def _of(r, signs, count):
    return "".join(r.choices(signs, k=count))


def _shaped(r, *shapes):
    return "".join(r.choice(DIGITS) if sign == "#" else sign for sign in r.choice(shapes))


def _hex(r, *sizes):
    return r.randbytes(r.choice(sizes)).hex()


def _moment(r):
    return datetime.fromtimestamp(r.uniform(1.5e9, 1.9e9), UTC)


def _version(r, parts):
    return ".".join(str(r.randrange(1, 30)) for _ in range(parts))


def _user_agent(r):
    chrome = f"{r.randrange(90, 150)}.0.{r.choice(['0.0', _shaped(r, '6###.1##')])}"
    more = r.choice(["", f" Edg/{chrome}", f" OPR/{chrome}", f" Whale/{_version(r, 4)}"])
    return f"Mozilla/5.0 (Windows NT 10.0; Win64) AppleWebKit/537.36 Chrome/{chrome} Safari/537.36{more}"


def _time(r):
    layouts = "%FT%T.%f+01:00", "%d.%m.%Y %H:%M", "%m/%d/%Y %H %M", "%Y%m%d%H%M%S", "%a %b %d %T +1000 %Y"
    return _moment(r).strftime(r.choice([*layouts, "%d-%m-%Y %H.%M.%S", "%d %m %Y %H:%M", "%Y%m%d-%H%M%S"]))


def _stack_trace(r):
    line = r.randrange(1, 3000)
    return r.choice(
        [
            f"at shop.Cart.add(Cart.java:{line}) ~[cart-{_version(r, 4)}.jar] on shop.Cart@{_hex(r, 4)}",
            f"render@main.js:{line}:17",
            f"0x{_hex(r, 8)} in Face::add(std::vector<int>) at face.cc:{line}",
            f'File "cart.py", line {line}, in total: rows[1::2]',
        ]
    )


KINDS = {
    "user agent": _user_agent,
    "version": lambda r: r.choice(
        [
            _version(r, 3),
            f"v{_version(r, 4)}",
            f"Shop, Version={_version(r, 4)}",
            f"1.2.3+{_moment(r):%Y%m%d%H}",
        ]
    ),
    "hash": lambda r: _hex(r, 8, 12, 16, 20, 32),
    "hash in capitals": lambda r: _hex(r, 16, 20, 32).upper(),
    "UUID": lambda r: r.choice([str.lower, str.upper])(str(uuid.UUID(bytes=r.randbytes(16), version=4))),
    "ULID": lambda r: "01K" + _of(r, CROCKFORD, 23),
    "token": lambda r: r.choice([base64.b64encode(r.randbytes(48)).decode(), _of(r, CAPITALS, 20)]),
    "snowflake id": lambda r: str(int(_moment(r).timestamp() * 1000 - 1.42e12) << 22 | r.getrandbits(22)),
    "time": _time,
    "epoch time": lambda r: str(int(_moment(r).timestamp() * r.choice([1, 1e3, 1e6, 1e9]))),
    "price": lambda r: r.choice(["{:.2f}", "{:+.2f}", "EUR {:,.2f}"]).format(10 ** r.uniform(0, 9)),
    "coordinates": lambda r: r.choice(["{:+.6f} {:+.6f}", "{},{}", "{:+.8f}{:+.8f}/"]).format(
        r.uniform(-90, 90), r.uniform(-180, 180)
    ),
    "order number": lambda r: _shaped(
        r, "ORD-2026-######", "###-#######-#######", "INV/2026/#####", "0000######"
    ),
    "tracking number": lambda r: _shaped(
        r, "1Z999AA1##########", "9400 1### #### #### #### ##", "RR#########DE"
    ),
    "URL": lambda r: _shaped(
        r, "https://shop.example/p/#######?page=#&q=red+tea", "https://cdn.example/npm/cart@#.#.#/cart.min.js"
    ),
    "file name": lambda r: _shaped(
        r,
        "img/cup##@2x.png",
        "hero@1.5x.webp",
        "IMG_2026####_######.jpg",
        "getty@tty#.service",
        "ui@#.#.#.tgz",
    ),
    "fingerprint": lambda r: r.randbytes(r.choice([16, 20, 32])).hex(":"),
    "MAC address": lambda r: r.randbytes(r.choice([6, 8])).hex(r.choice(":-")),
    "stack trace": _stack_trace,
    "log line": lambda r: _shaped(
        r, "GET /cart 200 #### ## ms", "call ####### took #.### s", "rows ## ### ###"
    ),
    # These have the spelling of a card number or of an address, and nothing else to tell them by.
    "number of 12 to 19 digits": lambda r: str(r.randrange(1, 10)) + _of(r, DIGITS, r.randrange(11, 19)),
    "bare version of four parts": lambda r: _version(r, 4),
}


def texts(kind, count):
    r = random.Random(kind)
    return [KINDS[kind](r) for _ in range(count)]
