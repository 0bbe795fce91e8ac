"""A search gets unencrypted batches with their stored offsets, and must not trust damaged ones."""

import pytest

from rivven.records.batch import iterate_batches
from rivven_client.failures import ClientFailed
from tests.conformance.client import Client
from tests.features.erasure.desk import desk_in

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def desk(tmp_path_factory):
    with desk_in(tmp_path_factory.mktemp("broker")) as desk:
        yield desk


@pytest.mark.parametrize(
    ("at", "bit", "said"),
    [(7, 8, "offset 6 follows 13"), (7, 4, "offset 1 follows 4"), (-3, 1, None)],
    ids=["raised offset", "lowered offset", "identifier"],
)
def test_search_refuses_a_damaged_batch(desk, at, bit, said):
    topic = desk.topic()
    with Client(desk.broker.connection()) as client:
        directory = desk.broker.data / "partitions" / f"{client.topic_id(topic)}-0"
    for number in range(20):
        desk.send(topic, (f"person-{number}", None))
    (segment,) = directory.glob("*.log")
    content = bytearray(segment.read_bytes())
    position, header = list(iterate_batches(content))[5]
    content[position + at % header.size_bytes] ^= bit
    with segment.open("r+b") as file:
        file.write(content)
    with pytest.raises(ClientFailed, match=said):
        desk.find(topic, keys=["person-5"])
    if said is None:  # The broker has taken the partition offline, so the search has got no answer.
        assert f"{segment}, position {position}: the batch's CRC-32C" in desk.broker.logged()
