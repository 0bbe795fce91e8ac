"""The kinds of personal data that the broker knows, each with its forms.

The check of the first form also judges a pattern that has a built-in name and an expression of its own, so it
must not insist on a spelling.
"""

from __future__ import annotations

from typing import Final

from rivven.rules.pii_accounts import CREDIT_CARD, IBAN, SSN
from rivven.rules.pii_addresses import EMAIL, IP_ADDRESS
from rivven.rules.pii_forms import Spelling
from rivven.rules.pii_phones import PHONE

BUILTIN_PATTERNS: Final[dict[str, tuple[Spelling, ...]]] = {
    "credit_card": CREDIT_CARD,
    "iban": IBAN,
    "ssn": SSN,
    "email": EMAIL,
    "ip_address": IP_ADDRESS,
    "phone": PHONE,
}
