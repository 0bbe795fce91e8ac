"""Masked reads when things change or fail meanwhile. The jobs of workers run in this process."""

import asyncio
import json
from types import SimpleNamespace
from uuid import uuid4

import pytest

from rivven.cluster.metadata.read_barrier import CatchUp
from rivven.cluster.metadata.registry.records import StoredSchema, SubjectVersion
from rivven.errors import ErrorCode as E
from rivven.errors import RivvenError
from rivven.features.data_rules import enforcer, outcome_counts, topic_rules
from rivven.features.data_rules.topic_rules import TopicRules
from rivven.workers.jobs import WorkersBusy
from tests.conformance.client import read_all
from tests.features.data_rules.canary import CANARY, masked_order, order
from tests.unit.api.masking import CARDS, Site
from tests.unit.api.requests import context
from tests.unit.cluster.data_plane import append, batch_of
from tests.unit.waiting import until

LARGE = b'{"card":"%s"}' % (CANARY * 2000)
"""Too large for the event loop."""


@pytest.fixture
async def site():
    yield (made := Site())
    made.enforcer.reports.flush()


async def test_only_small_uncompressed_batches_are_masked_on_the_event_loop(site, monkeypatch):
    monkeypatch.setattr(enforcer, "LOOP_SECONDS_MAX", 60)
    await site.topic("t", order(1))
    assert (await site.read("t"), site.jobs) == ([(0, [masked_order(1)])], [])
    for batch in (batch_of(order(1), codec=1), batch_of(LARGE)):
        masked, _ = await site.handles.rules_of("t").mask((CARDS,), batch)
        assert CANARY not in read_all(masked)[0].value and site.jobs.pop() == "apply_rules"


async def test_masking_that_was_slow_on_the_event_loop_moves_to_worker_processes(site, monkeypatch):
    monkeypatch.setattr(enforcer, "LOOP_SECONDS_MAX", 0)
    await site.topic("t", order(1))
    assert await site.read("t") == await site.read("t") and site.jobs == ["apply_rules"]


async def test_fetch_by_a_user_with_the_unmask_right_skips_masking_entirely(site):
    await site.topic("t", LARGE)
    site.unmasks = True
    assert await site.read("t") == [(0, [LARGE])] and not site.enforcer._plans


async def test_mask_added_in_the_middle_of_a_fetch_applies_to_its_response(site):
    await site.topic("early", order(1), masked=False)
    await site.topic("open", order(2), masked=False)
    await site.topic("late", LARGE)
    site.before_job = lambda: (site.rules.update(early=True), site.handles.invalidate_all())
    early, other, late = await site.read("early", "open", "late")
    assert (early, other, late) == ((E.KAFKA_STORAGE_ERROR, []), (0, [order(2)]), (0, [b'{"card":"****"}']))
    assert await site.read("early") == [(0, [masked_order(1)])]


async def test_unmask_right_revoked_in_the_middle_of_a_fetch_applies_to_its_response(site, monkeypatch):
    await site.topic("t", order(1))
    reader, site.unmasks = type(site.plane.replicas.partition("t", 0).log.reader), True

    def reading(*arguments, read=reader.read, **options):
        site.unmasks = False
        return read(*arguments, **options)

    monkeypatch.setattr(reader, "read", reading)
    assert await site.read("t") == [(E.KAFKA_STORAGE_ERROR, [])]


async def test_busy_masking_workers_give_an_error_that_clients_retry(site):
    def busy():
        raise WorkersBusy("too many jobs")

    await site.topic("t", LARGE)
    site.before_job = busy
    assert await site.read("t") == [(E.KAFKA_STORAGE_ERROR, [])]


async def test_unexpected_masking_error_quotes_no_record(site, monkeypatch, caplog, capsys):
    monkeypatch.setattr(
        "rivven.features.data_rules.rule_engine_jobs.PlanRunner._run_engine", lambda *_: int(CANARY)
    )
    await site.topic("t", LARGE)
    assert await site.read("t") == [(E.KAFKA_STORAGE_ERROR, [])]
    assert "ValueError" in caplog.text and CANARY.decode() not in caplog.text + capsys.readouterr().err


async def test_masked_read_refreshes_metadata_before_withholding_a_record_with_an_unknown_schema_id(site):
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


async def test_stream_of_unknown_schema_ids_does_not_stall_a_masked_reader(site):
    partition = await site.plane.partition("t")
    for first in range(0, 5000, 100):
        append(partition, *(b"\0" + number.to_bytes(4) for number in range(first, first + 100)))
    await site.plane.settle()
    masked, withheld = await TopicRules(site.enforcer, "t", [CARDS]).mask(
        (CARDS,), b"".join(partition.log.reader.read(0, 1 << 20, 5000, at_least_one=True).buffers)
    )
    assert masked and withheld == {"cards": 100} and len(site.jobs) < 10


async def test_masked_fetch_that_is_out_of_time_returns_no_records_for_further_partitions(site, monkeypatch):
    monkeypatch.setattr(topic_rules, "READ_SECONDS_MAX", 0)
    for name in "ab":
        await site.topic(name, order(1))
    assert await site.read("a", "b") == [(0, [masked_order(1)]), (0, [])]


async def test_cache_of_compiled_masking_rules_is_bounded(site, monkeypatch):
    monkeypatch.setattr(enforcer, "PLANS_MAX", 2)
    for name in "abca":
        await TopicRules(site.enforcer, name, [CARDS]).mask((CARDS,), batch_of(order(1)))
    assert [key[0] for key in site.enforcer._plans] == ["c", "a"]


async def test_audit_events_for_withheld_records_are_aggregated_and_bounded(site, monkeypatch):
    monkeypatch.setattr(outcome_counts, "KINDS_MAX", 3)
    for topic in "aaabcde":
        site.enforcer.reports.record_withheld(context().subject, topic, {"cards": 2})
    site.enforcer.reports.flush()
    lines = [(event.resource, event.details["count"]) for event in site.events]
    assert lines[0] == ("topic:a", 2) and ("topic:a", 4) in lines and ("topic:e", 2) not in lines
    assert sum(count for _, count in lines) == 14


async def test_concurrent_masked_reads_share_one_metadata_refresh():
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


async def test_records_from_the_bucket_are_masked(site, monkeypatch):
    async def download(*_, **__):
        return [batch_of(order(2))], 1, []

    await site.topic("t", order(1))
    partition, log = (
        site.plane.replicas.partition("t", 0),
        SimpleNamespace(reader=SimpleNamespace(read=download)),
    )
    partition.remote = SimpleNamespace(start=0, readable=lambda: log, ready=lambda _offset: True)
    monkeypatch.setattr(type(partition), "local_start_offset", 1)
    assert await site.read("t") == [(0, [masked_order(2)])]
