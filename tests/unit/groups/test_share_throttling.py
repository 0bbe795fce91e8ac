"""Redeliveries shrink, so that a bad record costs no other record."""

from uuid import UUID

import pytest

from rivven.cluster.metadata.group_configs import GroupConfigsChanged
from rivven.cluster.metadata.topics import TopicCreated
from rivven.groups.commands import ShareRequest
from rivven.groups.groups import GroupMachine
from rivven.groups.settings import GroupSettings
from rivven.groups.share.commands import Acknowledge, Acquire, Beat
from rivven.groups.share.delivery import AcknowledgeType, Offer, Span
from tests.simulation.groups.consumer_world import new_image
from tests.unit.moments import at

TOPIC = UUID(int=1)


def work_through(limit, partitions, batch, bad, *, exact=False, crashes=False, jobs="false"):
    """A worker fails every fetch that has the bad record. Returns its fetches, and what it processed."""
    image, now = new_image(), 1
    image.apply(TopicCreated("t", TOPIC, partitions, {}, False))
    image.apply(GroupConfigsChanged("g", {"share.delivery.count.limit": limit, "share.jobs.enable": jobs}))
    machine = GroupMachine(GroupSettings(), lambda: image)

    def ask(command):
        outcome = machine.decide(ShareRequest("g", command), 0, at(now))
        for event in outcome.events + outcome.volatile:
            machine.apply(event)
        return outcome.replies[0][1]

    ask(Beat("a", 0, ("t",)))
    places = [(TOPIC, index) for index in range(partitions)]
    ask(Acquire("a", [(place, Offer(0, 0, 0, 0)) for place in places], 1, False))
    offer = Offer(0, 0, 0, 20, tuple(Span(first, first + batch) for first in range(0, 20, batch)), 0)
    fetches, processed = [], set()
    while any(granted := ask(Acquire("a", [(place, offer) for place in places], 500, exact))):
        held = list(zip(places, granted, strict=True))
        records = {(place[1], at) for place, runs in held for run in runs for at in range(run.first, run.end)}
        fetches.append(records)
        verdict = AcknowledgeType.RELEASE if bad in records else AcknowledgeType.ACCEPT
        processed |= set() if bad in records else records
        if crashes and bad in records:
            now += 60_000
        else:
            ask(
                Acknowledge("a", [(place, [Span(*run[:2], verdict) for run in runs]) for place, runs in held])
            )
        places.append(places.pop(0))
    return fetches, processed


@pytest.mark.parametrize("limit", [2, 3, 5, 10])
@pytest.mark.parametrize(("partitions", "batch"), [(1, 20), (1, 1), (3, 5)])
def test_share_group_redelivery_discards_only_the_poison_record(limit, partitions, batch):
    everything = {(index, offset) for index in range(partitions) for offset in range(20)}
    for offset, exact, crashes in ((0, False, False), (7, True, False), (19, False, True)):
        bad = partitions - 1, offset
        fetches, processed = work_through(limit, partitions, batch, bad, exact=exact, crashes=crashes)
        with_it = [records for records in fetches if bad in records]
        assert (processed, len(with_it), with_it[-1]) == (everything - {bad}, limit, {bad})


def test_share_fetches_are_halved_once_half_of_the_delivery_attempts_are_used():
    fetches, _ = work_through(5, 1, 20, (0, 0))
    assert [len(records) for records in fetches[:5]] == [20, 20, 20, 10, 1]


def test_group_of_jobs_delivers_jobs_singly_once_half_of_the_delivery_attempts_are_used():
    fetches, _ = work_through(5, 1, 20, (0, 0), jobs="true")
    assert [len(records) for records in fetches[:5]] == [20, 20, 20, 1, 1]


def test_each_share_redelivery_has_half_the_records_of_the_previous_one():
    fetches, _ = work_through(10, 1, 20, (0, 0))
    assert [len(records) for records in fetches[:10]] == [20] * 5 + [10, 5, 2, 1, 1]
