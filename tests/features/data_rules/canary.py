"""A text that is planted wherever a record can carry it, and the ways to look for it."""

import json
from typing import NamedTuple

from rivven.records.batch import HEADER_BYTES, Record, batch_body, build_batch, iterate_batches
from rivven.records.compression import CODECS
from tests.conformance.client import fresh, now_ms
from tests.shipped import trail

CANARY = b"canary-4111-7f3a9c"
CARDS = {
    "name": "cards",
    "topics": ["masked-*", "cache.masked-*"],
    "type": "MaskField",
    "config": {"fields": ["card"], "headers": ["trace"]},
}
HEADERS = [("secret", CANARY), (CANARY.decode(), b"in the name"), ("trace", b"t")]
DAMAGED = [
    b'{"card":"%s"' % CANARY,
    b'"%s"' % CANARY,
    b'{"n":1} ' + CANARY,
    b"\x00\x7f\x00\x00\x01" + CANARY,
    b'{"other":"\xff%s"}' % CANARY,
]


def order(number, card=CANARY):
    return b'{"n":%d,"card":"%s","more":[{"c\\u0061rd":"%s"}],"price":1.50}' % (number, card, card)


def masked_order(number):
    return order(number, b"****")


def planted_batch(values, codec=0):
    stamp = now_ms()
    records = [Record(index, stamp, CANARY, value, HEADERS) for index, value in enumerate(values)]
    return bytes(build_batch(records, codec=codec))


class Planted(NamedTuple):
    shown: list
    """The offset and value of each record that a masked reader gets."""
    withheld: int


def plant(client, topic):
    """In each codec a batch with good and damaged records, and one with only damaged ones."""
    shown, withheld = [], 0
    for codec in CODECS.values():
        values = [order(codec), *DAMAGED[:3], None, order(codec + 10), *DAMAGED[3:]]
        answers = [client.produce(topic, planted_batch(each, codec)) for each in (values, DAMAGED)]
        assert [answer.error_code for answer in answers] == [0, 0]
        base = answers[0].base_offset
        shown += [(base, masked_order(codec)), (base + 4, None), (base + 5, masked_order(codec + 10))]
        withheld += 2 * len(DAMAGED)
    return Planted(shown, withheld)


def holds_canary(records):
    """Whether fetched batches have it, as they are or inflated."""
    data = bytes(records or b"")
    filled = [(at, header) for at, header in iterate_batches(data) if header.size_bytes > HEADER_BYTES]
    return any(CANARY in part for part in [data, *(batch_body(data, at, header) for at, header in filled)])


def assert_told_nowhere(broker):
    told = broker.logged() + broker.metrics() + json.dumps(trail.events(broker))
    assert CANARY.decode() not in told and "Traceback" not in told


def make_reader(client, admin, *, unmask=False, realm=""):
    """A user who may read every topic in any group. Its role for `unmask` has the user's name."""
    account = client.create_user()
    admin.create_role(role := fresh("reader"), {"topic:*": ["consume", "describe"], "group:*": ["join"]})
    admin.create_role(account.user, {"rule:cards": ["unmask"]})
    for each in [role, account.user] if unmask else [role]:
        admin.grant(each, f"user:{account.user}")
    return type(account)(account.user + (f"@{realm}" if realm else ""), account.password)
