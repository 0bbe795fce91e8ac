"""The clock of a single node leaps while it runs."""

import json
from pathlib import Path

import pytest

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.conformance.client import Client
from tests.dev.runbook import blocks
from tests.dev.transcript import assert_shown, parse_steps
from tests.shipped.broker import ShippedBroker
from tests.shipped.clocks import DAY, HOUR, OFTEN, WallClock, first_offset, typed

pytestmark = [pytest.mark.interop, pytest.mark.slow]

PAGE = Path(__file__).parents[2] / "docs/operate/clocks.md"


def assert_as_in_the_manual(broker, heading):
    [(_, block)] = blocks(PAGE, heading)
    for command, shown in parse_steps(block):
        assert_shown(shown, typed(broker, command.removeprefix("rivven ")), command)


def passes_twice(broker):
    """Deletion by size shows that retention has run."""
    with Client(broker.connection()) as client:
        topic = client.create_topic(**{"retention.bytes": "1", "segment.bytes": "65536"})
        for _ in range(2):
            offset = min(client.produced(topic, bytes(40_000)) for _ in range(3))
            broker.until(lambda offset=offset: first_offset(broker, topic) > offset)


def test_forward_clock_jump_triggers_no_retention_even_after_a_restart_until_an_operator_accepts_it(tmp_path):
    broker = ShippedBroker(tmp_path, settings=OFTEN, protocols=("sasl_ssl",))
    clock = WallClock(broker)
    with broker:
        with Client(broker.connection()) as client:
            topic = client.create_topic(**{"retention.ms": str(HOUR * 1000)})
            client.produced(topic, b"young")
        clock.set(2 * HOUR)
        broker.until(lambda: "if the clock is right, go on at once: rivven cluster trust" in broker.logged())
        assert "clock has jumped 2h ahead" in broker.logged()
        assert broker.metric("rivven_clock_leaps_total") == broker.metric("rivven_clock_expiry_held") == 1
        assert "the clock of node 1 jumped 2h ahead" in typed(broker, "cluster status")
        assert_as_in_the_manual(broker, "When a clock is wrong")
        assert_as_in_the_manual(broker, "Resume deletion by hand")
        broker.until((broker.data / "clock-hold").exists)
        broker.kill()
        broker.start()
        assert "node 1 delays the deletion of data" in typed(broker, "cluster status")
        assert "no node's clock agrees with this machine's" in typed(
            broker, "cluster trust-clock --yes", code=None
        )
        assert json.loads(typed(broker, "cluster trust-clock 1 --dry-run -o json"))["dry_run"]
        passes_twice(broker)
        assert first_offset(broker, topic) == 0

        typed(broker, "cluster trust-clock 1 --yes")
        broker.until(lambda: first_offset(broker, topic) == 1)
        broker.until(lambda: not (broker.data / "clock-hold").exists())


@pytest.mark.nightly
def test_retention_resumes_by_itself_after_a_clock_jump_and_group_sessions_expire_meanwhile(tmp_path):
    broker = ShippedBroker(tmp_path, settings=OFTEN | {"clock.leap.hold.ms": 2000})
    clock = WallClock(broker)
    with broker, Client(broker.connection()) as client:
        topic = client.create_topic()
        client.produced(topic, b"a week old soon")
        clock.set(8 * DAY)
        broker.until(lambda: first_offset(broker, topic) == 1)

        protocols = [m.JoinGroupRequest.JoinGroupRequestProtocol(name="range", metadata=b"")]
        join = m.JoinGroupRequest(
            group_id="g", session_timeout_ms=4000, protocol_type="consumer", protocols=protocols
        )
        broker.until(lambda: client.call(ApiKey.JOIN_GROUP, 0, join).error_code == 0)
        clock.set(-2 * HOUR)
        describe = m.DescribeGroupsRequest(groups=["g"])
        broker.until(lambda: not client.call(ApiKey.DESCRIBE_GROUPS, 0, describe).groups[0].members)
