"""Accounts per principal for the memory that a coordinator's state machines share on a node. Pure.

Each shard counts its own state in a ledger, so a shard that moves or is rebuilt takes its count along.

Each stored record names the principal that pays for it in a header, so a reload charges the same one. A
principal is written as text. State that was stored without a principal is charged to "".
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Hashable, Iterable, Mapping
from functools import lru_cache

from rivven.core.fair_share import Ledger, allowance, tenant_allowance, tenant_of_holder
from rivven.machine.state_machine import JournalRecord
from rivven.records.record import Record, encode_headers

PRINCIPAL_HEADER = "principal"
TOPIC_ID_HEADER = "topic_id"


class ChargedRecord(JournalRecord):
    """A journal record with the principal that its memory is charged to, and the id of its topic.

    Both are headers, which other readers of the topic and older versions ignore.
    """

    principal = ""
    topic_id = b""


def charged_record(key: bytes | None, value: bytes | None, principal: str, topic_id: bytes) -> ChargedRecord:
    record = ChargedRecord(key, value)
    record.principal = principal
    record.topic_id = topic_id
    return record


def with_principal(record: JournalRecord, principal: str, topic_id: bytes = b"") -> JournalRecord:
    """Returns the journal record with the principal that pays for its memory and its topic id, if it has
    either.
    """
    return charged_record(*record, principal, topic_id) if principal or topic_id else record


def principal_of(record: JournalRecord) -> str:
    return record.principal if isinstance(record, ChargedRecord) else ""


def topic_id_of(record: JournalRecord) -> bytes:
    return record.topic_id if isinstance(record, ChargedRecord) else b""


def stored_record_headers(record: JournalRecord) -> tuple[tuple[str, bytes], ...]:
    """The headers with which a record is stored."""
    return _headers(principal_of(record), topic_id_of(record))


@lru_cache(maxsize=1024)  # Each commit of a consumer repeats them.
def encoded_headers(principal: str, topic_id: bytes) -> bytes:
    """The headers of a record with this principal and topic id, as its batch has them."""
    return encode_headers(_headers(principal, topic_id))


def _headers(principal: str, topic_id: bytes) -> tuple[tuple[str, bytes], ...]:
    headers = ((PRINCIPAL_HEADER, principal.encode(errors="surrogatepass")),) if principal else ()
    return (*headers, (TOPIC_ID_HEADER, topic_id)) if topic_id else headers


def read_headers(record: Record) -> tuple[str, bytes]:
    """The principal and the topic id of a stored record. Each is empty if the record has none."""
    headers = dict(record.headers)
    name = headers.get(PRINCIPAL_HEADER) or b""
    return sys.intern(name.decode(errors="surrogatepass")), headers.get(TOPIC_ID_HEADER) or b""


class ShardLedger(Ledger):
    """The bytes that each principal holds in one shard's state machine."""

    __slots__ = ()

    @property
    def holdings(self) -> Mapping[Hashable, int]:
        return self._held


def room_on_node(ledgers: Iterable[ShardLedger], principal: str, bound: int) -> int:
    """Returns how many more bytes a principal may take of a pool that these shards share.

    Growth, a failover or an upgrade can leave a principal above its share. The excess does not block others.
    """
    parts = [each for each in ledgers if each.used]
    held = sum(each.held(principal) for each in parts)
    used = sum(each.used for each in parts)
    tenant = tenant_of_holder(principal)
    # `held` is the principal's bytes, `own` those of its whole tenant, and `used` everybody's.
    own = sum(each.tenants.get(tenant, 0) for each in parts) if tenant else held
    # `room(held, used, bound)` is what a holder may still take. If the others hold more than one share, count
    # each of them, largest first, with no more than it could have taken.
    if used - own > allowance(0, 0, bound):
        totals = Counter[Hashable]()
        for each in parts:
            for who, amount in each.holdings.items():
                totals[tenant_of_holder(who) or who] += amount
        del totals[tenant or principal]
        used = 0
        for _, amount in totals.most_common():
            used += min(amount, allowance(0, used, bound))
        used += own
    if not tenant:
        return allowance(held, used, bound)
    tenants = {tenant}.union(*(each.tenants for each in parts))
    # The principals outside any tenant together count as one more party.
    parties = len(tenants) + any(each.used > each.of_tenants for each in parts)
    return tenant_allowance(held, own, parties, used, bound)


def text_bytes(*texts: str | None) -> int:
    """The memory of these characters. Python may take four bytes for each in a text that is not ASCII."""
    size = 0
    for text in texts:
        if text:
            size += len(text) if text.isascii() else 4 * len(text)
    return size
