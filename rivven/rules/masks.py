"""The replacements for masked values: a pattern with placeholders, or a keyed token.

A *mask pattern* is literal text with the placeholders `{first}`, `{last4}`, `{domain}` and `{token}`. A
*token* is derived from a value and a secret key. Equal values get equal tokens, so masked data can still be
joined. In a record's key every mask is a token, because a constant would make different keys equal.

The walkers of the formats call a `Mask` for each selected value. One that cannot be replaced safely raises
NotUnderstood, and its record is then refused or withheld. mypyc compiles this module, which is why it has
`i64` counters and plain loops.
"""

from __future__ import annotations

import hmac
import re
from base64 import b32encode
from typing import TYPE_CHECKING, Final

from rivven.rules.outcomes import NeedsWorker
from rivven.rules.rule import MASK_PATTERN_BYTES_MAX
from rivven.rules.walker import NotUnderstood

if TYPE_CHECKING:
    from mypy_extensions import i64

PLAIN_MASK: Final = "****"
TOKEN_MASK: Final = "{token}"  # noqa: S105

RECORD_GROWTH_BYTES_MAX: Final = 4 * 1024 * 1024
"""The most bytes that masks may add to one record. A mask can be far longer than the empty string that it
replaces.

Limit (Data rules): growth of one record through masking, in bytes. Refusal: `INVALID_RECORD` (87); on read
the record is withheld.
"""

TOKEN_WORK: Final = 32
"""The cost of computing a token, relative to any other piece of a mask pattern."""

SHUFFLED_BYTES_MAX: Final = 64
"""Limit (Data rules): a masked `fixed` field in an Avro key, in bytes. Refusal: `INVALID_RECORD` (87); on
read the record is withheld."""

_ROUNDS: Final = 10
_WIDTHS: Final = (31, 32, 53, 63, 64)
"""The bit widths of the tokens (pseudonyms) that replace masked integers. A token needs the same smallest
width as the number it replaces, so that it fits every type that the number fits.
"""
_NO_KEY: Final = "it needs a token, and this node has no key for tokens"

_LITERAL: Final = 0
_FIRST: Final = 1
_LAST4: Final = 2
_DOMAIN: Final = 3
_TOKEN: Final = 4
_PLACEHOLDERS: Final = {"{first}": _FIRST, "{last4}": _LAST4, "{domain}": _DOMAIN, TOKEN_MASK: _TOKEN}
_PIECES: Final = re.compile(r"(\{[^{}]*\})")
_HOST_BYTES_MAX: Final = 253
"""Limit (Data rules): a host name that the mask placeholder `{domain}` shows, in bytes. Refusal: the
placeholder stays empty."""


def mask_pattern_problem(pattern: str) -> str | None:
    """Returns the reason why a mask pattern is invalid, or None if it is valid."""
    if len(pattern.encode(errors="replace")) > MASK_PATTERN_BYTES_MAX:
        return f"a mask pattern has at most {MASK_PATTERN_BYTES_MAX} bytes"
    for piece in _PIECES.findall(pattern):
        if piece not in _PLACEHOLDERS:
            return f"{piece} is no placeholder; there are {', '.join(_PLACEHOLDERS)}"
    return None


class Tokenizer:
    """Computes the tokens (deterministic pseudonyms) that replace masked values, for one namespace and token
    domain. Two values get the same token only if they are equal.
    """

    def __init__(self, key: bytes, domain: str) -> None:
        self.domain = domain
        self._key = hmac.digest(key, b"rivven token " + domain.encode(), "sha256") if key else b""
        self._number_key = hmac.digest(key, b"rivven number " + domain.encode(), "sha256") if key else b""

    def of(self, text: bytes) -> bytes:
        """Return the token of a text: 128 bits of its HMAC, as 26 characters of base32."""
        if not self._key:
            raise NotUnderstood(_NO_KEY)
        return b32encode(hmac.digest(self._key, text, "sha256")[:16])[:26]

    def of_number(self, number: int, bits: int) -> int:
        """Returns an integer token of the same sign that fits a type of `bits` bits. It is a permutation,
        because a hash this short would have collisions.
        """
        # Each width permutes only the numbers from `least` on, which no smaller width holds. So the tokens of
        # different widths cannot collide.
        negative, least = number < 0, 0
        number = ~number if negative else number
        for width in _WIDTHS if bits >= 32 else (bits - 1,):
            if number.bit_length() <= width:
                number = self.permute(number, width, negative)
                while number < least:  # Cycle walking, which keeps it a permutation.
                    number = self.permute(number, width, negative)
                return ~number if negative else number
            least = 1 << width
        raise NotUnderstood(
            "a masked number in the record's key is too large, so it cannot become a token (a pseudonym)"
        )

    def permute(self, number: int, width: int, negative: bool) -> int:
        """A keyed permutation of the numbers of `width` bits: a Feistel network with HMAC in its rounds."""
        if not self._number_key:
            raise NotUnderstood(_NO_KEY)
        high_bits, low_bits = width - width // 2, width // 2
        high, low = number >> low_bits, number % (1 << low_bits)
        for turn in range(_ROUNDS):
            text = f"{width} {int(negative)} {turn} {low}".encode()
            mixed = int.from_bytes(hmac.digest(self._number_key, text, "sha256"), "big")
            high, low = low, (high ^ mixed) % (1 << high_bits)
            high_bits, low_bits = low_bits, high_bits
        return high << low_bits | low


class Growth:
    """An engine's counters: the bytes that masks have added to the current record, and the current call's
    matches and remaining work budget.
    """

    def __init__(self) -> None:
        self.added: i64 = 0
        self.work_left: i64 = -1
        """The remaining work budget. Negative in a worker process, where there is no budget."""
        self.used: list[Mask] = []
        """The masks whose match counts (`uses`) have not been added to `matched` yet."""
        self.matched: dict[str, int] = {}

    def match(self, rule: str, count: int) -> None:
        self.matched[rule] = self.matched.get(rule, 0) + count

    def take_matches(self) -> dict[str, int]:
        """Returns how many values each rule has matched since the last call of this method."""
        for mask in self.used:
            for rule in mask.rules:
                self.match(rule, mask.uses)
            mask.uses = 0
        matched, self.matched, self.used = self.matched, {}, []
        return matched

    def spend(self, work: i64) -> None:
        """Take `work` from the budget, if there is one. Raises NeedsWorker when it does not suffice."""
        if self.work_left >= 0:
            if work > self.work_left:
                raise NeedsWorker
            self.work_left -= work

    def add(self, size: i64) -> None:
        """Count bytes that a mask adds to the current record. Raises NotUnderstood beyond the limit."""
        self.added += size
        if self.added > RECORD_GROWTH_BYTES_MAX:
            raise NotUnderstood(f"masks would add more than {RECORD_GROWTH_BYTES_MAX} bytes to the record")


class Mask:
    """How the values of a selected field are replaced."""

    def __init__(
        self,
        pattern: str,
        tokens: Tokenizer,
        growth: Growth,
        rules: tuple[str, ...] = (),
        keys: bool = False,
        writing: bool = False,
    ) -> None:
        self.pattern = pattern
        self.tokens = tokens
        self.rules = rules
        """The rules for which each use counts as a match."""
        self.uses: i64 = 0
        self._growth = growth
        self._keys = keys
        self.any_token = keys and not writing
        """Whether integers and bytes are tokenized. Masks on write do not, because an integer's token can be
        reversed with the secret.
        """
        self.shows_part = "{" in pattern.replace(TOKEN_MASK, "")
        """Whether the pattern reveals a part of the original value."""
        pieces: list[str] = [piece for piece in _PIECES.split(pattern) if piece] or [""]
        self._kinds = bytes([_PLACEHOLDERS.get(piece, _LITERAL) for piece in pieces])
        self._work: i64 = len(pieces) + TOKEN_WORK * pieces.count(TOKEN_MASK)
        self._pieces = [piece.encode(errors="replace") for piece in pieces]

    def count(self) -> None:
        """Count a match. A walker calls this directly only for a selected null, which is left unchanged."""
        if self.uses == 0:
            self._growth.used.append(self)
        self.uses += 1

    def text(self, text: bytes) -> bytes:
        """Returns the masked form of a string. Both are UTF-8, without quotes or escapes."""
        self.count()
        self._growth.spend(self._work)
        masked = self._render_part(0, text)
        index: i64 = 1
        while index < len(self._kinds):
            masked += self._render_part(index, text)
            index += 1
        self._growth.add(len(masked) - len(text))
        return masked

    def zero(self) -> None:
        """Count a match before a walker replaces a non-string value with its type's zero. Raises
        NotUnderstood in a key.
        """
        self.count()
        if self._keys:
            raise NotUnderstood(
                "a masked field of the record's key has a type that cannot become a token (a pseudonym),"
                " and a zero in its place would make keys equal"
            )

    def number(self, number: int, bits: int) -> int:
        """Returns the integer token that replaces a masked integer in a record's key."""
        self.count()
        self._growth.spend(TOKEN_WORK * _ROUNDS)
        return self.tokens.of_number(number, bits)

    def fixed(self, value: bytes) -> bytes:
        """Returns a token of the same length for fixed-size bytes in a key."""
        self.count()
        self._growth.spend(TOKEN_WORK * _ROUNDS)
        number = self.tokens.permute(int.from_bytes(value, "big"), 8 * len(value), False)
        return number.to_bytes(len(value), "big")

    def _render_part(self, index: i64, text: bytes) -> bytes:
        """Returns the output of part number `index` of the mask pattern (a literal text or a placeholder),
        for the original value `text`.
        """
        kind: i64 = self._kinds[index]
        if kind == _LITERAL:
            return self._pieces[index]
        # A short value would be given away. `{last4}` needs nine characters, and `{first}` three.
        if kind == _LAST4:
            start = _utf8_step_back(text, len(text), 4)
            return text[start:] if _utf8_step_back(text, start, 4) > 0 else b""
        if kind == _FIRST:
            end = _utf8_step_forward(text, 0)
            return text[:end] if _utf8_step_forward(text, end) < len(text) else b""
        return _email_domain(text) if kind == _DOMAIN else self.tokens.of(text)


def _utf8_step_back(text: bytes, at: i64, characters: i64) -> i64:
    """Return the position that lies `characters` UTF-8 characters before `at`, or 0 if there are fewer."""
    while at > 0 and characters > 0:
        at -= 1
        byte: i64 = text[at]
        if byte & 0xC0 != 0x80:
            characters -= 1
    return at


def _utf8_step_forward(text: bytes, at: i64) -> i64:
    """Return the position after the UTF-8 character that begins at `at`."""
    size: i64 = len(text)
    at += 1
    while at < size and text[at] & 0xC0 == 0x80:
        at += 1
    return at


def _email_domain(text: bytes) -> bytes:
    """Returns the text after the last @ if it can be a host name, or else nothing, because other text could
    be sensitive.
    """
    size: i64 = len(text)
    at = size
    while at > 0 and size - at <= _HOST_BYTES_MAX:
        byte: i64 = text[at - 1]
        if byte == 64:  # @
            return text[at:]
        # A host name has letters, digits, hyphens, dots and characters beyond ASCII.
        if not (97 <= byte | 32 <= 122 or 48 <= byte <= 57 or byte == 45 or byte == 46 or byte > 127):
            break
        at -= 1
    return b""
