r"""Reads distinguished names, serial numbers and fingerprints, as people paste them from tools. Pure.

Tools write one name in different ways::

    CN=Our CA,O=We\, Inc.                   Rivven, Kafka, and openssl with -nameopt RFC2253
    Issuer: CN=Our CA, O="We, Inc."         keytool
    issuer= /O=We, Inc./CN=Our CA           openssl 1.0, LibreSSL, and every -subj
    issuer=O = "We, Inc.", CN = Our CA      openssl 1.1 to 3.1
    issuer=O=We, Inc., CN=Our CA            openssl since 3.2

The text does not always tell in which order it is written, so `name_key` ignores the order. Like X.500, it
also ignores case and repeated spaces. That is safe for what takes access away. Never use it to grant access.
"""

from __future__ import annotations

import re
import unicodedata
from functools import lru_cache

_EMAIL = "1.2.840.113549.1.9.1"
_ATTRIBUTES = {
    "2.5.4.3": ("CN", "commonName"),
    "2.5.4.4": ("SN", "surname"),
    "2.5.4.5": ("serialNumber",),
    "2.5.4.6": ("C", "countryName"),
    "2.5.4.7": ("L", "localityName"),
    "2.5.4.8": ("ST", "S", "stateOrProvinceName"),
    "2.5.4.9": ("STREET", "streetAddress"),
    "2.5.4.10": ("O", "organizationName"),
    "2.5.4.11": ("OU", "organizationalUnitName"),
    "2.5.4.12": ("title", "T"),
    "2.5.4.13": ("description",),
    "2.5.4.15": ("businessCategory",),
    "2.5.4.16": ("postalAddress",),
    "2.5.4.17": ("postalCode",),
    "2.5.4.18": ("postOfficeBox",),
    "2.5.4.20": ("telephoneNumber",),
    "2.5.4.41": ("name",),
    "2.5.4.42": ("GN", "G", "givenName"),
    "2.5.4.43": ("initials",),
    "2.5.4.44": ("generationQualifier", "generation"),
    "2.5.4.46": ("dnQualifier", "DNQ"),
    "2.5.4.65": ("pseudonym",),
    "2.5.4.72": ("role",),
    "2.5.4.97": ("organizationIdentifier",),
    "0.9.2342.19200300.100.1.1": ("UID", "userId"),
    "0.9.2342.19200300.100.1.25": ("DC", "domainComponent"),
    _EMAIL: ("emailAddress", "email", "E"),
    "1.2.840.113549.1.9.2": ("unstructuredName",),
    "1.3.6.1.4.1.311.60.2.1.1": ("jurisdictionL", "jurisdictionLocalityName"),
    "1.3.6.1.4.1.311.60.2.1.2": ("jurisdictionST", "jurisdictionStateOrProvinceName"),
    "1.3.6.1.4.1.311.60.2.1.3": ("jurisdictionC", "jurisdictionCountryName"),
}
_OIDS = {word.casefold(): oid for oid, words in _ATTRIBUTES.items() for word in words}

KEYWORDS = {_OIDS[word.lower()]: word for word in ("CN", "L", "ST", "O", "OU", "C", "STREET", "DC", "UID")}
"""The attributes that RFC 2253 names, by object identifier. Any other is its number and its DER in hex."""

_ESCAPED = frozenset(',=+<>#;"\\')
"""The characters that Java escapes, including = and #. Kafka's mapping rules and ACLs expect that format."""

_UTF8, _PRINTABLE, _TELETEX, _IA5, _UNIVERSAL, _BMP = 0x0C, 0x13, 0x14, 0x16, 0x1C, 0x1E
_WIDE_ENCODINGS = {_UNIVERSAL: "utf-32-be", _BMP: "utf-16-be"}
_USUAL_TAGS = {_EMAIL: _IA5, _OIDS["serialnumber"]: _PRINTABLE, _OIDS["dnqualifier"]: _PRINTABLE}

_FLAGS = re.IGNORECASE | re.DOTALL | re.ASCII
_LABEL = re.compile(r"\s*+(?:(?:subject|issuer|owner)\s*[=:]\s*)?", _FLAGS)
_TYPE = rf"(?:{'|'.join(_OIDS)}|(?:oid\.)?\d++(?:\.\d++)++)"


def _attribute_pattern(separators: str) -> re.Pattern[str]:
    """A separator counts only before another attribute, because some tools do not escape it in values."""
    # In the -text of openssl 1.0 and LibreSSL, these two follow a slash, and the others a comma.
    end = rf"(?:[{separators}](?=[ \t]*+{_TYPE}\s*+=)|/(?=emailAddress=|serialNumber=)|\Z)"
    value = r'"(?P<quoted>(?:\\.|[^"\\])*+)" *+|(?P<plain>(?>\\.|.)*?)'
    return re.compile(rf"\s*+(?P<type>{_TYPE})\s*+= *+(?:{value})(?P<end>{end})", _FLAGS)


_START = re.compile(rf"(?:subject|owner)\s*+[=:]|(?P<slash>/)?(?!(?<=[\d.])\d){_TYPE}\s*+=", _FLAGS)
"""Where a subject begins after a prefix. It is never within a number, which keeps the search linear."""
_AFTER_COMMA = _attribute_pattern(r",;+\n")
_AFTER_SLASH = _attribute_pattern("/+")
_COMMA_ESCAPE = re.compile(r"(?P<bytes>(?:\\x?[0-9a-f]{2})+)|\\U(?P<wide>[0-9a-f]{4})|\\(?P<own>\W)", _FLAGS)
_SLASH_ESCAPE = re.compile(r"(?P<bytes>(?:\\x[0-9a-f]{2})+)|\\(?P<own>[/+,=])", _FLAGS)
_DER = re.compile(r"#(?:[0-9a-f]{2}){2,}", _FLAGS)

_SERIAL = re.compile(
    r"(?:serial(?: ?number)?\s*[=:]\s*+)?"
    r"(?:\d+ *\(0x(?P<bracketed>[0-9a-f]+)\)|(?:0x)?(?P<hex>[0-9a-f:][0-9a-f:\s-]*))",
    _FLAGS,
)
_FINGERPRINT_LABEL = re.compile(
    r"\A(?:sha2?-?256(?: fingerprint)?|certificate fingerprint \(sha-256\))\s*[=:]", _FLAGS
)
_BETWEEN_BYTES = re.compile(r"[:\s-]")

_Rdn = list[tuple[str, str]]
"""One step of a name: its attributes as (object identifier, value). Nearly always there is one."""


def normal_serial(text: str) -> str:
    """Returns a serial number in hex, in lower case and without leading zeros. Raises ValueError.

    Bare digits are hex, as openssl and keytool print them.
    """
    found = _SERIAL.fullmatch(text.strip())
    if found is None:
        raise ValueError("a serial number must be hexadecimal, as `openssl x509 -noout -serial` prints it")
    digits = _BETWEEN_BYTES.sub("", found["bracketed"] or found["hex"])
    return digits.lower().lstrip("0") or "0"


def normal_fingerprint(text: str) -> str:
    """Returns a SHA-256 fingerprint as 64 hex digits in lower case. Raises ValueError."""
    digits = _BETWEEN_BYTES.sub("", _FINGERPRINT_LABEL.sub("", text.strip())).lower()
    if not re.fullmatch(r"[0-9a-f]{64}", digits):
        raise ValueError(
            "a SHA-256 fingerprint must have 64 hex digits, as `openssl x509 -noout -fingerprint -sha256`"
            " prints them"
        )
    return digits


@lru_cache(maxsize=256)
def name_key(text: str) -> str:
    """Returns a text that is equal for all spellings of a distinguished name. Other text is its own key."""
    attributes = [attribute for rdn in _parse(text) for attribute in rdn]
    if not attributes:
        return text
    return ",".join(sorted(f"{oid}={escaped(_normalize_value(value))}" for oid, value in attributes))


@lru_cache(maxsize=1_024)
def user_key(name: str) -> str:
    """Returns a text that is equal for all spellings of a user who is called by a subject, and else "".

    The name may begin with a mapping's prefix. Users are told apart more strictly than issuers: capitals in a
    value count, and so does the order, but not its direction.
    """
    start = _START.search(name) if "=" in name else None
    if start is None:
        return ""
    rdns = _parse(name[start.start() :])
    if start["slash"]:  # It begins openssl's old form, or ends the prefix.
        rdns = max(rdns, _parse(name[start.end("slash") :]), key=len)
    if not rdns:
        return ""
    steps = ["+".join(sorted(f"{oid}={escaped(value)}" for oid, value in rdn)) for rdn in rdns]
    prefix = name[: start.start()].rstrip("/")
    return ",".join([escaped(prefix), *min(steps, steps[::-1])])


def likely_name(text: str) -> str | None:
    """Returns a distinguished name as the broker would write it, or None if the text is none.

    A text that the broker may have written is returned as it is. For any other the order is a guess, so
    compare with `name_key` where the real names are known.
    """
    rdns = _parse(text)
    if not rdns:
        return None
    written = ["+".join(_format_attribute(oid, value) for oid, value in rdn) for rdn in rdns]
    # A certificate may use another string type than the usual one.
    if _DER.sub("#", ",".join(written)) == _DER.sub("#", text):
        return text
    return ",".join(reversed(written) if _is_in_openssls_order(text, rdns) else written)


def escaped(value: str) -> str:
    """Returns an attribute's value as Java's ``X500Principal.getName()`` writes it."""
    text = "".join(f"\\{character}" if character in _ESCAPED else character for character in value)
    text = text.replace("\0", "\\00")
    stripped = text.strip(" ")
    before = len(text) - len(text.lstrip(" "))
    after = len(text) - before - len(stripped)
    return "\\ " * before + stripped + "\\ " * after


def _parse(text: str) -> list[_Rdn]:
    """Returns the steps of a name in the order of the text, or nothing if the text is no name."""
    text = _LABEL.sub("", text, count=1)
    pattern, escape = _AFTER_COMMA, _COMMA_ESCAPE
    if text.startswith("/"):
        pattern, escape = _AFTER_SLASH, _SLASH_ESCAPE
        text = text[1:]
    rdns: list[_Rdn] = []
    position, separator = 0, ""
    while found := pattern.match(text, position):
        if separator != "+":
            rdns.append([])
        word = found["type"].lower().removeprefix("oid.")
        rdns[-1].append((_OIDS.get(word, word), _attribute_value(found, escape)))
        position, separator = found.end(), found["end"]
    return rdns


def _attribute_value(found: re.Match[str], escape: re.Pattern[str]) -> str:
    if found["quoted"] is not None:
        return escape.sub(_unescaped, found["quoted"])
    text = found["plain"].rstrip()
    if _DER.fullmatch(text):
        return _decode_der_string(bytes.fromhex(text[1:])) or text
    backslashes = len(text) - len(text.rstrip("\\"))
    if backslashes % 2:
        text += " "  # It was escaped, so it belongs to the value.
    return escape.sub(_unescaped, text)


def _unescaped(found: re.Match[str]) -> str:
    if found["bytes"]:
        return _decoded(bytes.fromhex(re.sub(r"\\[xX]?", "", found["bytes"])))
    return found["own"] or chr(int(found["wide"], 16))


def _decoded(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data.decode("latin-1")


def _decode_der_string(der: bytes) -> str | None:
    tag, length = der[:2]
    content = der[2 + (length & 0x7F if length & 0x80 else 0) :]
    if der != _encode_der(tag, content):
        return None
    if tag in _WIDE_ENCODINGS:
        return content.decode(_WIDE_ENCODINGS[tag], "replace")
    return _decoded(content) if tag in (_UTF8, _PRINTABLE, _TELETEX, _IA5) else None


def _encode_der(tag: int, content: bytes) -> bytes:
    if len(content) < 0x80:
        return bytes([tag, len(content)]) + content
    length = len(content).to_bytes(4).lstrip(b"\0")
    return bytes([tag, 0x80 | len(length)]) + length + content


def _normalize_value(value: str) -> str:
    return " ".join(unicodedata.normalize("NFKC", value).casefold().split())


def _format_attribute(oid: str, value: str) -> str:
    if oid in KEYWORDS:
        return f"{KEYWORDS[oid]}={escaped(value)}"
    return f"{oid}=#{_encode_der(_USUAL_TAGS.get(oid, _UTF8), value.encode(errors='replace')).hex()}"


def _is_in_openssls_order(text: str, rdns: list[_Rdn]) -> bool:
    name = _LABEL.sub("", text, count=1)
    if name.startswith("/") or " = " in name:
        return True
    if ", " not in name.replace("\\,", "") or text.lstrip().startswith("Owner:"):
        return False
    if text.lstrip().startswith(("subject=", "issuer=")):
        return True
    # keytool and newer openssl look alike. Most certificates have the common name after the organization.
    words = [KEYWORDS[oid] for rdn in rdns for oid, _ in rdn if oid in KEYWORDS]
    return words[-1:] == ["CN"] and rdns[0][0][0] != _EMAIL
