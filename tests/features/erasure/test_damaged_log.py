"""A search must not trust a damaged unencrypted batch, whose checksum leaves out its offset."""

import re
from types import SimpleNamespace

import pytest

from rivven.records.batch import iterate_batches
from rivven_client.erasure.unmasked_reads import _advance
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
    [
        pytest.param(-3, 1, "the batch's CRC-32C", id="identifier"),
        pytest.param(7, 8, "offset 6 after 13", id="raised offset", marks=pytest.mark.nightly),
        pytest.param(7, 4, "offset 1 after 4", id="lowered offset", marks=pytest.mark.nightly),
    ],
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
    with pytest.raises(ClientFailed):  # The broker takes the partition offline, so the search gets no answer.
        desk.find(topic, keys=["person-5"])
    assert re.search(rf"{re.escape(str(segment))}, position \d+: {said}", desk.broker.logged())


def test_search_refuses_offsets_that_go_back():
    """They come by sendfile, which the broker does not check, or from an older broker."""
    records = [SimpleNamespace(partition=lambda: 0, offset=lambda at=at: at) for at in (4, 13, 6)]
    with pytest.raises(ClientFailed, match="offset 6 follows 13"):
        _advance({0: 4}, records, "orders")
