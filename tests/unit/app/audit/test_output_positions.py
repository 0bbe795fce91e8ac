"""After a restart an output gets the lines that it lacks, or the trail says which it will never get."""

import asyncio
import json

import pytest

from rivven.app.audit import output_positions
from rivven.app.audit.auditing import Auditing
from rivven.audit.events import AuditEvent
from rivven.audit.rotated_files import Compression
from rivven.audit.sinks import SinkFailed
from rivven.log.files import OsFiles
from tests.unit.app.trails import config, made
from tests.unit.audit.world import MemorySink
from tests.unit.waiting import until

DOWN = SinkFailed("the server is down")


class Site:
    """One broker's runs, and its syslog servers by their ports."""

    def __init__(self, data):
        self.data, self.log, self.positions = data, data / "audit/audit.log", data / "audit/outputs"
        self.servers = {1: MemorySink(), 2: MemorySink()}

    async def start(self, *ports):
        settings = config(self.data, *({"type": "syslog", "address": f"127.0.0.1:{port}"} for port in ports))
        auditing = made(
            settings.model_copy(update={"audit": settings.audit.model_copy(update={"queue_events": 100})})
        )
        await auditing.start()
        auditing.ready({})
        return auditing

    async def run(self, *ports, lines=0):
        auditing = await self.start(*ports)
        await write(auditing, lines)
        await auditing.close()

    def close_file(self):
        first = json.loads(self.log.read_bytes().splitlines()[0])["sequence"]
        return self.log.rename(f"{self.log}.{first:020d}")

    def events(self):
        return [json.loads(line) for line in self.log.read_bytes().splitlines()]

    def gaps(self):
        found = (event["details"] for event in self.events() if event["action"] == "sink_gap")
        return [(gap["sink"], gap["first"], gap["last"]) for gap in found]

    def received(self, port=1):
        return [line.sequence for line in self.servers[port].lines]

    def all_from(self, first):
        return list(range(first, self.events()[-1]["sequence"] + 1))


async def write(auditing, lines):
    for number in range(lines):
        auditing.trail.event(AuditEvent("session", "end", f"session:{number}", reason="x" * 500))
        if number % 50 == 0:
            await auditing.trail.settled()


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path)
    monkeypatch.setattr(Auditing, "_build_sink", lambda _, output: site.servers[int(output.address[-1])])
    return site


@pytest.mark.medium
async def test_output_gets_all_that_it_lacks_from_several_files_and_runs_in_order(site):
    await site.run(1)
    site.servers[1].failure = DOWN
    await site.run(1, lines=1_200)  # That is more than its queue holds, and than one read returns.
    compression = Compression(OsFiles(), str(site.close_file()), str(site.data / "audit/compressing"))
    while not compression.step():
        pass
    await site.run(1, lines=1_200)
    site.servers[1].failure = None
    await site.run(1)
    await site.run(1)
    assert site.received() == site.all_from(0)
    assert site.servers[1].lines[-1].data == site.log.read_bytes().splitlines()[-1]
    assert not site.gaps()


async def test_output_that_has_every_line_gets_none_again_and_a_new_one_gets_no_history(site):
    await site.run(1, lines=3)
    before = len(site.events())
    await site.run(2, 1)  # The new one takes the other's name.
    assert (site.received(1), site.received(2)) == (site.all_from(0), site.all_from(before))
    assert not site.gaps()


async def test_after_a_crash_an_output_resumes_where_it_was_last_known_to_be(site, monkeypatch):
    monkeypatch.setattr(output_positions, "STORE_SECONDS", 0.001)
    auditing = await site.start(1)
    at_start = site.positions.read_bytes()
    storing = asyncio.create_task(auditing.store_positions_periodically())
    await auditing.trail.settled()
    await auditing.trail.queues[1].durable(0)
    await until(lambda: site.positions.read_bytes() != at_start)
    storing.cancel()
    site.servers[1].failure = DOWN
    await write(auditing, 5)
    await auditing.trail.close()
    site.servers[1].failure = None
    await site.run(1)
    assert site.received() == site.all_from(0)


@pytest.mark.parametrize("lost", ["removed", "damaged"])
async def test_lines_that_the_files_no_longer_have_are_named_in_a_gap(site, lost):
    site.servers[1].failure = DOWN
    await site.run(1, lines=3)
    oldest = site.close_file()
    await site.run(1)
    lines = oldest.read_bytes().splitlines(keepends=True)
    if lost == "removed":
        oldest.unlink()
    else:
        oldest.write_bytes(lines[0] + b"\xff\n" + lines[2][:-9] + b"\n" + b"".join(lines[3:]))
    first, last = (0, len(lines) - 1) if lost == "removed" else (1, 2)
    site.servers[1].failure = None
    auditing = await site.start(1)
    await until(lambda: any(event["action"] == "sink_gap" for event in site.servers[1].events))
    await auditing.close()
    await site.run(1)
    assert site.gaps() == [("syslog", first, last)]
    assert site.received() == [each for each in site.all_from(0) if not first <= each <= last]


async def test_offline_command_keeps_the_positions_and_its_lines_are_sent_later(site):
    await site.run(1)
    offline = made(config(site.data))
    await offline.start()
    await offline.trail.result(AuditEvent("user_change", "reset-password", "user:admin"))
    await offline.close_trail()
    await site.run(1)
    assert site.received() == site.all_from(0)


async def test_removed_output_leaves_a_gap_only_for_what_it_lacked_and_is_new_when_it_returns(site):
    site.servers[1].failure = DOWN
    await site.run(1, 2)
    lacked = len(site.events())
    await site.run()
    before, site.servers[1].failure = len(site.events()), None
    await site.run(1)
    assert site.gaps() == [("syslog 127.0.0.1:1", 0, lacked - 1)]
    assert site.received() == site.all_from(before)


async def test_optional_output_that_is_down_with_a_backlog_delays_no_change(site):
    site.servers[1].failure = DOWN
    await site.run(1, lines=3)
    auditing = await site.start(1)
    await auditing.trail.intent(AuditEvent("acl_change", "create", "topic:orders", "intent"))
    assert site.events()[-1]["result"] == "intent" and not auditing.trail.backlog
    await auditing.close()


async def test_damaged_positions_do_not_prevent_the_start(site, caplog):
    await site.run(1)
    site.positions.write_bytes(b"rubbish")
    await site.run(1)
    assert site.received() == site.all_from(0)
    assert str(site.positions) in caplog.text
