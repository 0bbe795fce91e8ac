"""The built-in patterns for card numbers, IBANs and US social security numbers.

Dates begin with 20, and Unix times of 2027 with 1800 or 181. So the check accepts no prefix 20, and without
separators the prefixes outside 2 to 6 need at least 15 digits.
"""

from __future__ import annotations

import re
from typing import Final

from rivven.rules.pii_common import (
    AFTER_LABEL,
    DASHES,
    GAP,
    SPACES,
    Form,
    Spelling,
    alphanumeric_run_ends,
    digits_of,
    is_hex,
    is_within_number,
    is_within_uuid,
    rest_of_word,
    stands_alone,
    text_before,
)


def _parse_iban_lengths(table: str) -> dict[str, int]:
    return {each[:2]: int(each[2:]) for each in table.split()}


# The countries of SWIFT's IBAN registry (release 101), and those that use the format without being in it.
_NUMERIC_IBANS: Final = _parse_iban_lengths(
    "AE23 AT20 AX18 BA20 BE16 BI27 CF27 CR22 CZ24 DE22 DJ27 DK18 EE20 EG29 ES24 FI18 FO18 GL18 HR21 HU28 "
    "IL23 IS26 LT20 LY25 ME22 MN20 MR27 NO15 PL28 PT25 RS22 SD18 SE24 SI19 SK24 SO23 ST25 TL23 TN24 VA22 "
    "XK20 "
)
_OTHER_IBANS: Final = _parse_iban_lengths(
    "AD24 AL28 AO25 AZ28 BF28 BG22 BH22 BJ28 BL27 BR29 BY28 CG27 CH21 CI28 CM27 CV25 CY28 DO28 DZ26 FK18 "
    "FR27 GA27 GB22 GE22 GF27 GG22 GI23 GP27 GQ27 GR27 GT28 GW25 HN28 IE22 IM22 IQ23 IR26 IT27 JE22 JO30 "
    "KM27 KW30 KZ20 LB28 LC32 LI21 LU20 LV21 MA28 MC27 MD24 MF27 MG27 MK19 ML28 MQ27 MT31 MU30 MZ25 NC27 "
    "NE28 NI28 NL18 OM23 PF27 PK24 PM27 PS29 QA29 RE27 RO24 RU33 SA24 SC31 SM27 SN28 SV28 TD27 TF27 TG28 "
    "TR26 UA29 VG24 WF27 YE30 YT27 "
)
_IBAN_LENGTHS: Final = _NUMERIC_IBANS | _OTHER_IBANS
_LETTER_VALUES: Final = [str(code - 55) if code >= 65 else chr(code) for code in range(91)]
_SIGN: Final = re.compile(rb"[0-9A-Za-z]")
_IBAN_START: Final = re.compile(rb"\b[A-Za-z]{2}\d\d\b")

# The lengths that the networks issue. Sixteen digits count under any prefix from 21 to 69, for local schemes.
_ISSUED: Final = re.compile(
    rb"(?:2[1-9]|[3-6]\d|8[1268]|9[78])\d{14}"
    rb"|4(?:\d{12}|\d{17,18})"  # Visa
    rb"|3[47]\d{13}|(?:1800|2131)\d{11}"  # American Express, old JCB
    rb"|3[0689]\d{12,17}"  # Diners Club
    rb"|(?:220\d|3[15]\d\d)\d{13,15}"  # Mir, T-Union, JCB
    rb"|(?:5[06-9]|6\d)\d{10,17}"  # Maestro, Discover, UnionPay
)
_DOUBLED: Final = bytes.maketrans(b"0123456789", b"0246813579")
# In a query string a plus behind a word is a space.
_DIALLED: Final = re.compile(rb"(?:(?<![0-9A-Za-z])\+|\b00(?=[1-9]))(\d{0,3})[ ()-]{0,3}\Z")
_SHORT_CARDS_FROM: Final = b"30", b"34", b"36", b"37", b"38", b"1800", b"2131"
_OBJECT_ID_LENGTH: Final = 24
_MD5_LENGTH: Final = 32


def _match_iban(text: bytes, start: int, end: int) -> int:
    signs = list(_SIGN.finditer(text, start, end))
    plain = b"".join(sign.group() for sign in signs).decode().upper()
    length = _IBAN_LENGTHS.get(plain[:2])
    if length is None or len(plain) < length or not plain[2:4].isdigit():
        return 0
    plain, stop = plain[:length], signs[length - 1].end()
    if int((plain[4:] + plain[:4]).translate(_LETTER_VALUES)) % 97 != 1:
        return 0
    left, right = rest_of_word(text, start, stop)
    if not left and not right:
        return 0 if is_within_uuid(text, start, stop) else stop
    # A label or a currency may adjoin an IBAN. But one in 97 substrings of a random id also passes the mod-97
    # check.
    word = left + text[start:stop] + right
    if (len(word) >= _MD5_LENGTH and is_hex(word)) or len(digits_of(plain.encode())) < 12:
        return 0
    return stop if not right or (left + right).isalpha() else 0


def _passes_luhn(digits: bytes) -> bool:
    return (sum(digits[::-2]) + sum(digits[-2::-2].translate(_DOUBLED)) - 48 * len(digits)) % 10 == 0


def _is_phone_number(text: bytes, start: int, digits: bytes) -> bool:
    """Whether the digits are a telephone number, or the part of one behind its country code."""
    code = _DIALLED.search(text, max(0, start - 8), start)
    if code is None or len(code[1] + digits) > 15:
        return False
    # No country with these codes has numbers as long as the cards of Diners Club, American Express and JCB.
    return len(digits) < 14 or not digits.startswith(_SHORT_CARDS_FROM)


def _is_within_identifier(text: bytes, start: int, stop: int, digits: bytes) -> bool:
    left, right = rest_of_word(text, start, stop)
    if len(digits) < 15 and (left or right or b"-" in (text_before(text, start), text[stop : stop + 1])):
        return True
    rest = left + right
    # A chip's track data is hexadecimal too, but has at most two letters.
    letters = len(rest) - len(digits_of(rest))
    if is_hex(rest) and ((left and right) or (len(rest + digits) >= _OBJECT_ID_LENGTH and letters > 2)):
        return True
    ibans = _IBAN_START.finditer(text, max(0, start - 30), start)
    return is_within_uuid(text, start, stop) or any(
        _match_iban(text, each.start(), stop + 30) >= stop for each in ibans
    )


def _match_card(text: bytes, start: int, end: int) -> int:
    for stop in alphanumeric_run_ends(text, start, end):
        digits = digits_of(text[start:stop])
        if not (_ISSUED.fullmatch(digits) and _passes_luhn(digits)) or is_within_number(text, start, stop):
            continue
        if not (_is_phone_number(text, start, digits) or _is_within_identifier(text, start, stop, digits)):
            return stop
    return 0


def _match_ssn(text: bytes, start: int, end: int) -> int:
    digits = digits_of(text[start:end])
    if len(digits) != 9 or is_within_number(text, start, end):
        return 0
    never_given = digits[:3] in (b"000", b"666") or digits[0] == 57
    return 0 if never_given or digits[3:5] == b"00" or digits[5:] == b"0000" else end


def _match_standalone_ssn(text: bytes, start: int, end: int) -> int:
    return _match_ssn(text, start, end) if stands_alone(text, start, end) else 0


_RARE_CARD_START: Final = r"1800|81[0-7]\d|8600|9704|9792|9860"
_CARD_START: Final = rf"[2-6]\d{{3}}|{_RARE_CARD_START}"
_CARD_GAP: Final = rf"(?:{GAP}|[.+_/])"
_CARD_GROUP: Final = rf"(?:[{SPACES}{DASHES}]\d{{3,6}})"
CREDIT_CARD: Final = (
    Spelling(
        Form("[2-6]", r"\d{11}", r"\d{0,7}"),
        Form(_RARE_CARD_START, r"\d{11}", r"\d{0,4}"),
        Form(_CARD_START, f"{_CARD_GROUP}{{2}}", f"{_CARD_GROUP}{{0,2}}"),
        Form(_CARD_START, rf"(?:{_CARD_GAP}\d{{4}}){{3}}", rf"(?:{_CARD_GAP}\d{{3}})?"),
        Form(_CARD_START, rf"{_CARD_GAP}\d{{6}}{_CARD_GAP}\d{{4,5}}"),
        check=_match_card,
    ),
)

_IBAN_GAP: Final = rf"(?:{GAP}|\.)"
_IBAN_DIGIT: Final = rf"(?:{_IBAN_GAP}?\d)"
_ANY: Final = "[0-9A-Za-z]"
_IBAN_GROUP: Final = f"(?:{_IBAN_GAP}{_ANY}{{4}})"
_OTHER_START: Final = rf"(?i:{'|'.join(_OTHER_IBANS)})[{SPACES}]?\d\d"
IBAN: Final = (
    Spelling(
        Form("", f"(?i:{'|'.join(_NUMERIC_IBANS)}){_IBAN_DIGIT}{{13}}", f"{_IBAN_DIGIT}{{0,18}}"),
        Form("", f"{_OTHER_START}{_ANY}{{12}}", f"{_ANY}{{0,18}}"),
        Form("", f"{_OTHER_START}{_IBAN_GROUP}{{2}}", f"{_IBAN_GROUP}{{1,5}}(?:{_IBAN_GAP}{_ANY}{{1,4}})?"),
        # Banks also print the groups of the national account number.
        Form(
            "",
            rf"{_OTHER_START}[{SPACES}][A-Za-z]{{0,4}}(?:[{SPACES}]?\d){{4}}",
            f"(?:[{SPACES}]?{_ANY}){{6,26}}",
        ),
        check=_match_iban,
    ),
)

SSN: Final = (
    Spelling(rf"\d{{3}}[{DASHES}]\d{{2}}[{DASHES}]\d{{4}}", check=_match_ssn),
    Spelling(
        rf"\d{{3}}(?:[{SPACES}]\d{{2}}[{SPACES}]|\.\d{{2}}\.| - \d{{2}} - )\d{{4}}",
        check=_match_standalone_ssn,
    ),
    Spelling(
        rf"(?i:\bssn|social security)(?i:{AFTER_LABEL}(?:number|no|is)){{0,2}}{AFTER_LABEL}"
        rf"(\d{{3}}{GAP}?\d{{2}}{GAP}?\d{{4}})",
        check=_match_ssn,
    ),
)
