"""The built-in patterns for e-mail addresses and IP addresses."""

from __future__ import annotations

import ipaddress
import re
from typing import Final

from rivven.rules.pii_common import Form, Spelling, is_within_number, text_before

# Endings of files and of systemd's units. None of them is a top-level domain.
_FILE_ENDINGS: Final = re.compile(
    rb"(?:\.(?:png|jpe?g|gif|svg|webp|avif|ico|bmp|tiff?|heic|pdf|[mc]?js|jsx|tsx?|s?css|json|html?|wasm|min"
    rb"|txt|log|csv|xml|ya?ml|jar|tar|t?gz|patch|woff|ttf|webm|service|socket|timer|slice))+\Z",
    re.IGNORECASE,
)
_HOST_END: Final = re.compile(rb"\.[A-Za-z\x80-\xff]{2}")
_SCALE_OR_VERSION: Final = re.compile(rb"\d(?:\.\d+)?x\b|v?\d+\.\d+\.\d+(?!\.?\d)")

_BEFORE_VERSION: Final = re.compile(
    rb"(?:(?<![A-Za-z])(?i:v|rv:|(?:version|ver\.?|firmware)[\"']?[ :=/]{0,3}[\"']?)"
    rb"|[a-z]Version[\"']?[ :=]{0,3}[\"']?"
    rb"|(?:Chrome|Chromium|CriOS|Edg[eA]?|EdgiOS|OPR|Opera|Vivaldi|Firefox|Safari|Browser)/)\Z"
)
# In a user agent a product follows Mozilla, or stands before a comment or another product.
_PRODUCT: Final = re.compile(rb"(?<![\w/.-])(?!(?i:ip|host|client|addr))[A-Z][A-Za-z]{1,30}/\Z")
_MOZILLA: Final = re.compile(rb"Mozilla/\d[^\"\n]*\Z")
_AFTER_PRODUCT: Final = re.compile(
    rb" (?:\((?:Windows|Linux|Android|iP|iOS|Mac|X11)|[A-Z][A-Za-z]{1,30}/\d+\.\d+ )"
)
_USER_AGENT_BYTES_MAX: Final = 256
_AFTER_VERSION: Final = re.compile(
    rb"\.(?:jar|nupkg|dll|exe|msi|whl|gem|apk|dmg|deb|rpm|RELEASE|Final)\b|-(?:SNAPSHOT|alpha|beta|rc)(?![A-Za-z])"
)
_PADDED: Final = re.compile(rb"\d{3}(?:\.\d{3}){3}")
# Strings that look like IPv6 but are a fingerprint, a name in source code, or a slice.
_NO_IPV6: Final = re.compile(rb"(?:\w\w:){7}\w\w|[A-Za-z]{1,4}::[A-Za-z]{1,4}|\w\w?::\w\w?")
_VERSION_FIELD: Final = re.compile(r"(?:(?<![A-Za-z])(?i:version)|Version)\Z")


def _match_email(text: bytes, start: int, end: int) -> int:
    found = text[start:end]
    local, _, domain = found.rpartition(b"@" if b"@" in found else b"%40")
    if not local or b"." not in domain or b".." in domain:
        return 0
    if local == b"git" and text.startswith(b":", end):
        return 0
    # A file may be named after an address, so the host is what stands before the file's ending.
    host = _FILE_ENDINGS.sub(b"", domain)
    if scale_or_version := _SCALE_OR_VERSION.match(domain):
        return end if host == domain and scale_or_version.group().endswith(b"x") else 0
    return end if host == domain or _HOST_END.search(host) else 0


def _is_version(text: bytes, start: int, end: int) -> bool:
    # x.0.0.0 is a browser's version and no host's address, unless a prefix length follows.
    if text.endswith(b".0.0.0", start, end) and not text.startswith(b"/", end):
        return True
    if _BEFORE_VERSION.search(text, max(0, start - 16), start) or _AFTER_VERSION.match(text, end):
        return True
    if text_before(text, start) != b"/" or not _PRODUCT.search(text_before(text, start, 40)):
        return False
    return bool(
        _AFTER_PRODUCT.match(text, end) or _MOZILLA.search(text_before(text, start, _USER_AGENT_BYTES_MAX))
    )


def _match_ip_address(text: bytes, start: int, end: int) -> int:
    found, after = text[start:end], text[end : end + 2]
    if is_within_number(text, start, end) or (after[:1] == b"." and after[1:].isdigit()):
        return 0
    if b":" not in found:
        if _is_version(text, start, end):
            return 0
        if _PADDED.fullmatch(found):
            found = b".".join(b"%d" % int(octet) for octet in found.split(b"."))
    elif text_before(text, start).isalnum() or after[:1].isalnum() or _NO_IPV6.fullmatch(found):
        return 0
    try:
        ipaddress.ip_address(found.decode())
    except ValueError:
        return 0
    return end


def is_version_field(field: str, text: bytes) -> bool:
    """Whether the text is nothing but a dotted number, in a field that is named as a version."""
    return text.replace(b".", b"").isdigit() and _VERSION_FIELD.search(field[-16:]) is not None


# Scripts without spaces between words are matched separately, or a match would include the surrounding
# sentence.
_LETTERS: Final = r"A-Za-z\x{c0}-\x{dff}\x{1e00}-\x{1fff}"
_UNSPACED: Final = r"[\x{e00}-\x{e7f}\x{3040}-\x{9fff}\x{ac00}-\x{d7af}]"
_SIGN: Final = rf"[{_LETTERS}0-9._%+-]"
# An apostrophe belongs to o'hara and d'arcy, but not to Python's b'...'.
_LOCAL: Final = rf"(?:(?:{_SIGN}{{2,}}|(?i:[odlmn]))['\x{{2019}}]|{_SIGN}+&)*{_SIGN}+"
_HOST: Final = rf"(?:[{_LETTERS}0-9-]+\.)+(?:[{_LETTERS}]{{2,}}|xn--[a-z0-9-]+)"
EMAIL: Final = (
    Spelling(
        Form(
            f"{_LOCAL}|{_UNSPACED}+",
            rf"@(?:{_HOST}|{_UNSPACED}+\.(?:{_UNSPACED}{{2,3}}|[A-Za-z]{{2,}}))",
        ),
        check=_match_email,
    ),
    Spelling(Form("(?:[A-Za-z0-9._-]|%2[7Bb])+", f"%40{_HOST}"), check=_match_email),
)

_HEX: Final = "[0-9A-Fa-f]{1,4}"
_NEXT_HEX: Final = f"(?::{_HEX})"
_IPV4: Final = r"\d{1,3}(?:\.\d{1,3}){3}"
IP_ADDRESS: Final = (
    Spelling(
        _IPV4,
        Form(_HEX, f"{_NEXT_HEX}{{7}}"),
        Form(f"{_HEX}{_NEXT_HEX}{{0,5}}", f"::{_HEX}", f"{_NEXT_HEX}{{0,5}}"),
        check=_match_ip_address,
    ),
    # A prefix, and IPv4 within IPv6
    Spelling(
        Form(f"[23Ff][0-9A-Fa-f]{{3}}{_NEXT_HEX}{{1,6}}", "::"),
        Form(f"(?:{_HEX}{_NEXT_HEX}{{0,4}})?", "::", f"(?:{_HEX}:){{0,4}}{_IPV4}"),
        f"::[Ff]{{4}}{_NEXT_HEX}{{2}}",
        check=_match_ip_address,
    ),
)
