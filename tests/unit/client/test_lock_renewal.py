"""A worker's lock renewals and acknowledgements against the broker's rules for them, without a connection."""

from types import SimpleNamespace

import pytest
from msgspec import json

from rivven.api.group_offsets import NOTES_PREFIX
from rivven.api.share.worker_acks import ACKS_CHARACTERS_MAX
from rivven.groups.share import delivery, worker_acks
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.jobs.group import GroupTerms
from rivven_client.jobs.lock_renewal import JobEnding, JobLock, LockRenewer, failure_outcome
from tests.shipped.waiting import until

TERMS = delivery.Terms("", 0, 1000, 5, 2000, dead_letters=True, jobs=True)
STALE = SimpleNamespace(name=lambda: "INVALID_RECORD_STATE")


class FakeCoordinatorLink:
    """Its coordinator has two partitions, in each of which a member holds 600 jobs."""

    def __init__(self):
        self.windows = dict.fromkeys((0, 1), delivery.Window(600, 0, (delivery.Run(0, 600, 1, "m", 1),)))
        self.answers_to_lose, self.warnings = 0, []
        self.ensure_connected = self.close = lambda: None

    def ask(self, texts):
        errors = {}
        for place, text in texts.items():
            assert text.startswith(NOTES_PREFIX) and len(text) < ACKS_CHARACTERS_MAX
            sent = json.decode(text.removeprefix(NOTES_PREFIX), type=worker_acks.WorkerAcks)
            self.windows[place[1]], applied, _ = worker_acks.apply(self.windows[place[1]], sent, TERMS, 0)
            errors[place] = None if applied == sent.notes else STALE
        if self.answers_to_lose:
            self.answers_to_lose -= 1
            raise ClientFailed("no answer", FailureKind.TIMEOUT)
        return errors


@pytest.fixture
def line():
    return FakeCoordinatorLink()


@pytest.fixture
def wired(line):
    failures = []
    state = SimpleNamespace(
        terms=GroupTerms(0.1),
        stopping=False,
        fail=failures.append,
        warn=lambda *said: line.warnings.append(said),
    )
    yield (made := LockRenewer(state, line, lambda: True))
    made.close()
    assert not failures


def test_refused_batch_of_job_lock_renewals_loses_only_the_locks_of_stale_jobs(wired):
    lost = []
    locks = [JobLock("t", index, at, 1 + (at in (7, 500))) for index in (0, 1) for at in range(600)]
    for lock in locks:
        lock.on_loss = lambda lock=lock: lost.append(lock.offset)
        wired.track(lock)
    until(lambda: len(lost) == 4 and all(lock.state != "member's" for lock in locks))
    assert sorted(lost) == [7, 7, 500, 500] and sum(lock.state == "taken" for lock in locks) == 1196


def test_job_worker_resends_a_job_outcome_until_the_broker_answers(wired, line):
    line.answers_to_lose = 1
    wired.track(JobLock("t", 0, 0, 1, JobEnding("accept")))
    until(lambda: not wired.busy)
    assert line.windows[0].start == 1 and len(line.warnings) == 1


def test_broker_accepts_a_job_rejection_with_the_longest_possible_failure_cause(wired, line):
    ending = failure_outcome("reject", 0, type("é" * 200, (), {}), "\U0001f600" * 5000)
    for offset in range(3):
        wired.track(JobLock("t", 0, offset, 1, ending))
    until(lambda: not wired.busy)
    assert line.windows[0].runs[0] == (0, 3, 1, "", delivery.REJECTED)


def test_job_worker_abandons_an_earlier_delivery_when_the_same_offset_is_delivered_again(wired, line):
    wired.track(former := JobLock("t", 0, 0, 1))
    until(lambda: former.state == "taken")
    wired.track(later := JobLock("t", 0, 0, 1))
    former.ending = JobEnding("accept")
    wired.track(former)
    until(lambda: later.state == "taken")
    assert (former.state, line.windows[0].start) == ("over", 0)
