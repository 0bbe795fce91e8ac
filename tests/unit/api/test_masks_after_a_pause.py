"""A share fetch and a read over HTTP pause after they have read. A mask that comes meanwhile applies."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from rivven.api.share.record_acquisition import Acquisition
from rivven.features.rest.read import _Read
from rivven.protocol import messages as m
from tests.features.data_rules.canary import order
from tests.unit.api.masking import Site
from tests.unit.api.requests import context


@pytest.fixture(params=["nothing", "new mask", "revoked right"])
def change(request):
    return request.param


@pytest.fixture
async def site(change):
    """Its reader gets the topic `t` in the clear until the change is made."""
    made = Site()
    made.unmasks = change == "revoked right"
    await made.topic("t", order(1), masked=made.unmasks)
    yield made
    made.enforcer.reports.flush()


def make(change, site):
    site.unmasks = False
    if change == "new mask":
        site.rules["t"] = True
        site.handles.invalidate_all()


async def test_share_fetch_releases_records_whose_masks_change_while_they_are_locked(site, change):
    async def lock(_group, _command):
        make(change, site)
        return [["a run of records"]]

    reader, partition = context(12, site), site.plane.replicas.partition("t", 0)
    relay = SimpleNamespace(image=lambda: site.image, ask=lock)
    acquisition = Acquisition(
        relay, site.handles, site.budget, Mock(), m.ShareFetchRequest(), Mock(context=reader)
    )
    sent = acquisition._add_to_answer = Mock()
    released = acquisition._release_unsent = AsyncMock()
    handle = site.handles.get(reader, "t")
    await handle.read(partition, 0, 1000, committed_only=False, at_least_one=True, context=reader)
    await acquisition._lock_offered_records({(partition.topic_id, 0): Mock(partition=partition)})
    assert (sent.called, released.called) == (change == "nothing", change != "nothing")


async def test_read_over_http_drops_records_whose_masks_change_while_they_are_decoded(site, change):
    async def decode(_cursor, _found):
        make(change, site)
        return b"records", []

    topic, request = SimpleNamespace(name="t", topic_id=1, kept=False), Mock(admission=AsyncMock())
    request.call = SimpleNamespace(access=context(12, site).access, translation=None)
    request.services.handles = site.handles
    request.services.metadata.image.topics_by_id = {1: topic}
    read = _Read(request, Mock(wait_s=0))
    read._fetch, read._decode = AsyncMock(return_value={}), decode
    records, _, _ = await read._round(topic, Mock(), 0)
    assert records == (b"records" if change == "nothing" else b"")
    request.admission.admit_again.assert_awaited()
