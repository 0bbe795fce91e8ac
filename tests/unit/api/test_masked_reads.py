"""Masked reads when things change or fail meanwhile. The jobs of workers run in this process."""

import asyncio
import json
from types import SimpleNamespace
from uuid import uuid4

import pytest

from rivven.cluster.metadata.catching_up import CatchUp
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.registry.records import StoredSchema, SubjectVersion
from rivven.errors import ErrorCode as E
from rivven.errors import RivvenError
from rivven.features.data_rules import enforcer, reports, topic_rules
from rivven.features.data_rules.enforcer import Enforcer
from rivven.features.data_rules.jobs import _runners
from rivven.features.data_rules.reports import Reports
from rivven.features.data_rules.topic_rules import TopicRules
from rivven.log.worker import run_job
from rivven.log.worker_jobs import WorkersBusy, frame, raised, unframe
from rivven.rights.authorizer import Decision
from rivven.rules.rule import DataRule, MaskField
from rivven.telemetry import Metrics
from rivven.types import Operation
from tests.conformance.client import read_all
from tests.features.data_rules.canary import CANARY, masked_order, order
from tests.unit.api.requests import context, fetch
from tests.unit.api.test_fetch import Fetched
from tests.unit.cluster.data_plane import append, batch_of
from tests.unit.waiting import until

CARDS = DataRule("cards", ("*",), MaskField(fields=("card",)))
LARGE = b'{"card":"%s"}' % (CANARY * 2000)
"""Too large for the event loop."""


class Site(Fetched):
    """A fetch handler whose topics have `rules`. It is also the authorizer, the workers and the metadata."""

    def __init__(self):
        super().__init__()
        _runners.clear()
        self.rules, self.unmasks, self.jobs, self.events = {}, False, [], []
        self.before_job = self.on_catch_up = lambda: None
        self.image = MetadataImage()
        secret = SimpleNamespace(ready=b"s" * 32)
        self.enforcer = Enforcer(
            self,
            self,
            secret,
            Reports(SimpleNamespace(event=self.events.append), Metrics(), self.plane.clock),
        )
        self.handles = self.handler._handles
        self.handles.rules_of = lambda name: self.rules.get(name) and TopicRules(self.enforcer, name, [CARDS])

    def authorize(self, _subject, actions):
        allowed = [self.unmasks or action.operation is not Operation.UNMASK for action in actions]
        return [Decision.allow("yes") if each else Decision.deny("no") for each in allowed]

    async def run(self, name, *arguments):
        self.jobs.append(name)
        self.before_job()
        succeeded, value = unframe(run_job(frame((name, arguments))[4:])[4:])
        if not succeeded:
            raise raised(*value)
        return value

    async def submit(self, _command):
        self.on_catch_up()

    async def topic(self, name, *values, masked=True):
        partition = await self.plane.partition(name)
        self.rules[name] = masked or None
        for value in values:
            append(partition, value)
        await self.plane.settle()

    async def read(self, *names, offset=0):
        """The error and the values of each topic."""
        request, self.context = fetch(names[0], offset), context(12, self)
        request.topics = [fetch(name, offset).topics[0] for name in names]
        answer = await self.handler.fetch(self.context, request)
        entries = [topic.partitions[0] for topic in answer.responses]
        assert (
            self.budget.used_bytes
            == self.counted[-1]
            == sum(len(part) for e in entries for part in e.records)
        )
        self.context.lease.release()
        return [(e.error_code, [each.value for each in read_all(b"".join(e.records))]) for e in entries]


@pytest.fixture
async def site():
    yield (made := Site())
    made.enforcer.reports.flush()


async def test_only_small_uncompressed_batches_are_masked_on_the_loop(site, monkeypatch):
    monkeypatch.setattr(enforcer, "LOOP_SECONDS_MAX", 60)
    await site.topic("t", order(1))
    assert (await site.read("t"), site.jobs) == ([(0, [masked_order(1)])], [])
    for batch in (batch_of(order(1), codec=1), batch_of(LARGE)):
        masked, _ = await site.handles.rules_of("t").mask((CARDS,), batch)
        assert CANARY not in read_all(masked)[0].value and site.jobs.pop() == "apply_rules"


async def test_a_plan_that_was_slow_on_the_loop_moves_to_the_workers(site, monkeypatch):
    monkeypatch.setattr(enforcer, "LOOP_SECONDS_MAX", 0)
    await site.topic("t", order(1))
    assert await site.read("t") == await site.read("t") and site.jobs == ["apply_rules"]


async def test_a_reader_with_unmask_needs_no_plan(site):
    await site.topic("t", LARGE)
    site.unmasks = True
    assert await site.read("t") == [(0, [LARGE])] and not site.enforcer._plans


async def test_a_rule_that_comes_while_a_later_partition_is_read_holds_for_the_answer(site):
    await site.topic("early", order(1), masked=False)
    await site.topic("open", order(2), masked=False)
    await site.topic("late", LARGE)
    site.before_job = lambda: (site.rules.update(early=True), site.handles.outdate())
    early, other, late = await site.read("early", "open", "late")
    assert (early, other, late) == ((E.KAFKA_STORAGE_ERROR, []), (0, [order(2)]), (0, [b'{"card":"****"}']))
    assert await site.read("early") == [(0, [masked_order(1)])]


async def test_a_right_that_goes_during_the_read_holds_for_the_answer(site, monkeypatch):
    await site.topic("t", order(1))
    reader, site.unmasks = type(site.plane.replicas.partition("t", 0).log.reader), True

    def reading(*arguments, read=reader.read, **options):
        site.unmasks = False
        return read(*arguments, **options)

    monkeypatch.setattr(reader, "read", reading)
    assert await site.read("t") == [(E.KAFKA_STORAGE_ERROR, [])]


async def test_busy_workers_give_an_error_that_clients_retry(site):
    def busy():
        raise WorkersBusy("too many jobs")

    await site.topic("t", LARGE)
    site.before_job = busy
    assert await site.read("t") == [(E.KAFKA_STORAGE_ERROR, [])]


async def test_an_unexpected_error_of_the_engine_quotes_no_record(site, monkeypatch, caplog, capsys):
    monkeypatch.setattr("rivven.features.data_rules.jobs.PlanRunner._result", lambda *_: int(CANARY))
    await site.topic("t", LARGE)
    assert await site.read("t") == [(E.KAFKA_STORAGE_ERROR, [])]
    assert "ValueError" in caplog.text and CANARY.decode() not in caplog.text + capsys.readouterr().err


async def test_a_node_catches_up_before_it_withholds(site):
    def no_quorum():
        raise RivvenError("no quorum", E.NOT_CONTROLLER)

    def registered():
        site.image.apply(StoredSchema("", 7, uuid4(), "digest", "JSON", json.dumps({"type": "object"})))
        site.image.apply(SubjectVersion("t-value", 1, 7))

    prefix = b"\0\0\0\0\7"
    await site.topic("t", prefix + order(1))
    site.image.nodes.by_id[1] = object()
    site.on_catch_up = no_quorum
    assert await site.read("t") == [(E.KAFKA_STORAGE_ERROR, [])] and not site.events
    site.on_catch_up = registered
    assert await site.read("t") == [(0, [prefix + masked_order(1)])]


async def test_ever_new_unknown_ids_do_not_stop_a_reader(site):
    partition = await site.plane.partition("t")
    for first in range(0, 5000, 100):
        append(partition, *(b"\0" + number.to_bytes(4) for number in range(first, first + 100)))
    await site.plane.settle()
    masked, withheld = await TopicRules(site.enforcer, "t", [CARDS]).mask(
        (CARDS,), b"".join(partition.log.reader.read(0, 1 << 20, 5000, at_least_one=True).buffers)
    )
    assert masked and withheld == {"cards": 100} and len(site.jobs) < 10


async def test_an_answer_that_has_taken_long_gets_no_further_masked_partition(site, monkeypatch):
    monkeypatch.setattr(topic_rules, "READ_SECONDS_MAX", 0)
    for name in "ab":
        await site.topic(name, order(1))
    assert await site.read("a", "b") == [(0, [masked_order(1)]), (0, [])]


async def test_plans_are_bounded(site, monkeypatch):
    monkeypatch.setattr(enforcer, "PLANS_MAX", 2)
    for name in "abca":
        await TopicRules(site.enforcer, name, [CARDS]).mask((CARDS,), batch_of(order(1)))
    assert [key[0] for key in site.enforcer._plans] == ["c", "a"]


async def test_reports_are_counted_together_and_bounded(site, monkeypatch):
    monkeypatch.setattr(reports, "KINDS_MAX", 3)
    for topic in "aaabcde":
        site.enforcer.reports.withheld(context().subject, topic, {"cards": 2})
    site.enforcer.reports.flush()
    lines = [(event.resource, event.details["count"]) for event in site.events]
    assert lines[0] == ("topic:a", 2) and ("topic:a", 4) in lines and ("topic:e", 2) not in lines
    assert sum(count for _, count in lines) == 14


async def test_one_catch_up_serves_all_who_waited_before_it_began():
    sent = []

    def submit(_command):
        sent.append(asyncio.get_running_loop().create_future())
        return sent[-1]

    image = SimpleNamespace(nodes=SimpleNamespace(by_id={1: None}), cluster_id="c")
    catch_up = CatchUp(SimpleNamespace(image=image, submit=submit))
    first, *later = [asyncio.ensure_future(catch_up.wait(60)) for _ in range(4)]
    await until(lambda: sent)
    sent[0].set_result(None)
    await until(lambda: len(sent) == 2)
    assert first.done() and not any(each.done() for each in later)
    sent[1].set_result(None)
    await asyncio.gather(*later)
    assert len(sent) == 2
