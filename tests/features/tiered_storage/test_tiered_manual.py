"""The blocks of docs/operate/tiered-storage.md, typed against a broker and SeaweedFS."""

import json
import re
import shlex

import pytest
import yaml

from tests.architecture.source import ROOT
from tests.conformance.client import Client, batch, now_ms
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.dev.runbook import blocks
from tests.features.tiered_storage.tiered import EARLIEST, EARLIEST_LOCAL, QUICK, TIERED, produce, segments
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import api_of, make_tenant, rivven_as

pytestmark = pytest.mark.nightly

PAGE = ROOT / "docs/operate/tiered-storage.md"


@pytest.fixture(scope="module")
def remote(seaweed):
    (_, written), *_ = blocks(PAGE, "Turn it on")
    shown, here = yaml.safe_load(written)["storage"]["remote"], seaweed.settings()
    assert shown.keys() == here.keys() - {"endpoint_url"}
    return shown | {
        key: here[key] for key in ("prefix", "endpoint_url", "access_key_id", "secret_access_key")
    }


@pytest.fixture(scope="module")
def broker(tmp_path_factory, remote):
    extra = {"storage": {"remote": remote}}
    with ShippedBroker(tmp_path_factory.mktemp("manual"), settings=QUICK, extra=extra).unharmed() as broker:
        yield broker


def types(broker, script):
    for line in script.splitlines():
        done = rivven_as(broker, None, *shlex.split(line)[1:])
        assert (done.returncode, done.stderr) == (0, ""), line
    return done.stdout


def test_documented_commands_turn_tiered_storage_on_and_off_for_a_topic(broker, seaweed, remote):
    _, (_, turn_on), (_, sample) = blocks(PAGE, "Turn it on")
    (_, stop_uploads), (_, turn_off) = blocks(PAGE, "Turn it off")
    with Client(broker.connection()) as client:
        folder = f"{remote['prefix']}{client.topic_id(client.create_topic('readings'))}/"
        two_hours_ago = now_ms() - 7_200_000
        assert client.produce("readings", batch(b"old", timestamps=[two_hours_ago])).error_code == 0
        types(broker, turn_on)
        broker.until(lambda: client.list_offset("readings", EARLIEST_LOCAL).offset == 1)
        assert re.search(r"(?is)earliest\W+local\W+latest.*\b0\W+1\W+1\W*$", types(broker, turn_on))
        assert sample.splitlines()[-2].split() == types(broker, turn_on).splitlines()[-2].split(), (
            "the columns"
        )
        [shown] = json.loads(types(broker, "rivven topic describe readings -o json"))["partitions"]
        assert (shown["earliest"], shown["local"], shown["latest"]) == (0, 1, 1)
        [row] = Visitor(web_of(broker)).get("/partitions", topic="readings")["items"]
        assert (row["start"], row["local"], row["end"]) == (0, 1, 1)
        types(broker, stop_uploads)
        assert client.list_offset("readings", EARLIEST).offset == 0
        done = rivven_as(broker, None, *shlex.split(turn_off)[1:])
        assert done.returncode == 0 and "readings may lose up to 1 record" in done.stderr
        broker.until(lambda: client.list_offset("readings", EARLIEST).offset == 1)
    broker.until(lambda: not seaweed.keys(folder))


def test_tenant_storage_usage_counts_data_that_is_both_local_and_in_the_bucket_once(broker):
    tenant = make_tenant(broker, "tiered")
    with Client(tenant.connection()) as client:
        topic_id = client.topic_id(client.create_topic("orders", **TIERED))
    produce(tenant.connection(), "orders", [bytes(1000)] * 200)
    broker.until(lambda: len(segments(broker, topic_id)) == 1)
    [base] = segments(broker, topic_id)
    assert tenant.api().get("/v1/topics/orders/tiers") == {"partitions": [{"partition": 0, "local": base}]}
    broker.until(
        lambda: 200_000 < api_of(broker).get("/v1/tenants/tiered/usage")["used"]["storage"] < 220_000
    )
