"""The built-in patterns for personal data. Each has one or more *spellings*: the formats in which such data
is written, each with its own regex.

The check of the first spelling (such as a checksum) also applies to a user's own regex under a built-in name,
so that check must not depend on a spelling.
"""

from __future__ import annotations

from typing import Final

from rivven.rules.pii_accounts import CREDIT_CARD, IBAN, SSN
from rivven.rules.pii_addresses import EMAIL, IP_ADDRESS
from rivven.rules.pii_common import Spelling
from rivven.rules.pii_phones import PHONE

BUILTIN_PATTERNS: Final[dict[str, tuple[Spelling, ...]]] = {
    "credit_card": CREDIT_CARD,
    "iban": IBAN,
    "ssn": SSN,
    "email": EMAIL,
    "ip_address": IP_ADDRESS,
    "phone": PHONE,
}
