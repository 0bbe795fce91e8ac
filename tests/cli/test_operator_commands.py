"""The commands for data rules, erasure, audit reports and diagnosis, in tests that `make quick` can afford.

The tests share one broker, and each uses names of its own.
"""

import csv
import json
import tarfile
from pathlib import Path

import pytest

from rivven_cli.exits import Exit
from tests.cli.in_process import Terminal, quick_broker, run_command
from tests.features.bridges.sites import Site
from tests.features.data_rules.masks import CARD, mask
from tests.shipped.tenants import api_of

pytestmark = pytest.mark.medium


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with quick_broker(tmp_path_factory.mktemp("operator"), {"erasure.wait.ms": 0}) as running:
        yield running


@pytest.fixture
def rivven(broker, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Terminal(broker)


@pytest.fixture
def kafka(broker):
    return Site(broker)


def test_mask_is_lifted_only_without_dry_run_and_comes_back_by_rollback(rivven):
    def shown():
        return rivven(f"""rules test --topic cards --value '{{"card": "{CARD}"}}'""").out

    rivven("topic create cards")
    Path("masked.yaml").write_text(json.dumps({"rules": [mask("cards")]}))
    Path("none.yaml").write_text("rules: []")
    masked = rivven.json("rules apply -f masked.yaml")["revision"]
    rivven("rules apply -f none.yaml --dry-run")
    assert CARD not in shown()

    rivven("rules apply -f none.yaml --lift cards")
    assert CARD in shown()

    rivven(f"rules rollback {masked}")
    assert "cards" in rivven("rules list").out
    assert masked in rivven.column("rules history", "restores")


@pytest.mark.parametrize(
    ("text", "code"),
    [("rules: []\nother: 1", Exit.FAILED), ("rules:\n- {name: a, topics: [a], type: Nothing}", Exit.REFUSED)],
)
def test_wrong_rules_file_is_refused_with_its_line_number(rivven, text, code):
    Path("wrong.yaml").write_text(text)
    assert "line 2" in rivven("rules create -f wrong.yaml", code).err


def test_erasure_by_field_removes_only_that_persons_records_and_its_certificate_verifies(rivven, kafka):
    kafka.create("orders", erasure_enable="true")
    ann, bob = (json.dumps({"customer": {"id": number}}) for number in (4711, 4712))
    assert not kafka.produce("orders", [ann, "no JSON", bob])
    rivven("role create erasers --permission topic:orders:erase --grant user:admin")
    erase = "erase orders --field customer.id=4711 --no-dead-letters --yes"
    assert rivven.json(erase, Exit.REFUSED)["topics"][0]["undecodable"] == 1

    [order] = rivven.json(f"{erase} --undecodable keep")["orders"]
    kafka.until(lambda: api_of(rivven.broker).get(f"/v1/erasures/{order['id']}")["state"] == "complete")
    assert kafka.read("orders", 2) == [(1, "no JSON"), (2, bob)]
    assert order["id"] in rivven("erase list").out
    rivven(f"erase describe {order['id']} --wait")

    Path("key.pem").write_text(rivven("erase export-public-key").out)
    rivven(f"erase certificate {order['id']} erased.json")
    rivven(f"erase certificate {order['id']} erased.json", Exit.EXISTS)
    rivven("erase verify erased.json --public-key key.pem")
    Path("altered.json").write_text(Path("erased.json").read_text().replace("orders", "others"))
    rivven("erase verify altered.json --public-key key.pem", Exit.REFUSED)


def test_audit_report_names_who_wrote_to_a_topic_and_an_unused_user_in_each_format(rivven, kafka):
    kafka.create("audited")
    assert not kafka.produce("audited", ["tea"])
    api_of(rivven.broker).post("/v1/users", {"name": "idler"})
    table = rivven("audit report --since 1h --csv report.csv --html report.html").out
    with Path("report.csv").open(newline="") as file:
        rows = list(csv.DictReader(file))
    assert [row["principal"] for row in rows if row["topic"] == "audited"] == ["user:admin"]
    for text in table, Path("report.html").read_text():
        assert "audited" in text
        assert "idler" in text


def test_doctor_sends_a_record_there_and_back_and_leaves_no_topic(rivven):
    results = {(each["check"], each["result"]) for each in rivven.json("doctor")}
    assert {("login", "ok"), ("record", "ok"), ("clock", "ok")} <= results
    assert not [name for name in rivven.column("topic list", "name") if name.startswith("rivven-doctor")]


def test_debug_bundle_has_the_nodes_log_but_no_password_and_replaces_no_file(broker, rivven):
    rivven("topic list")  # A login over Kafka's protocol leaves a line in the log.
    rivven("debug bundle --file bundle.tar.gz")
    with tarfile.open("bundle.tar.gz") as archive:
        files = {Path(member.name).name: archive.extractfile(member).read() for member in archive}
    assert b"authenticated" in files["log.txt"]
    assert broker.admin.password.encode() not in b"".join(files.values())
    rivven("debug bundle --file bundle.tar.gz", Exit.EXISTS)


def test_altered_log_level_holds_until_it_is_reset(rivven):
    def levels():
        return {row["logger"]: row["level"].lower() for row in rivven.json("debug log-level list")}

    before = levels()
    rivven("debug log-level alter error --logger rivven.auth --for 10m")
    assert levels()["rivven.auth"] == "error"
    rivven("debug log-level reset")
    assert levels() == before


def test_cache_entry_and_cache_are_removed_only_without_dry_run(rivven):
    rivven("cache create themes --ttl 1h")
    rivven("cache put themes ann dark --ttl 5m")
    rivven("cache remove themes ann --dry-run")
    assert rivven.json("cache delete themes --dry-run")["records"] == 1
    assert rivven.json("cache get themes ann")["value"] == "dark"
    rivven("cache delete themes --yes")
    assert rivven.json("cache list") == []


def test_config_check_and_describe_show_the_listener_of_a_valid_file(broker):
    checked = json.loads(run_command(["config", "check", str(broker.config_path), "-o", "json"]).out)
    [listener] = checked["listeners"]
    assert listener.startswith("sasl_ssl://127.0.0.1:")
    described = run_command(["config", "describe", str(broker.config_path)]).out
    assert f"listeners[0].bind = {listener.removeprefix('sasl_ssl://')}" in described.splitlines()


def test_config_check_of_kafkas_properties_advises_on_each_line_and_fails(tmp_path):
    file = tmp_path / "server.properties"
    file.write_text("num.partitions=3\nlog.dirs=/var/lib/kafka\n")
    advice = run_command(["config", "check", str(file)], Exit.CONFIG).err.splitlines()
    assert f"{file}:1: num.partitions" in advice[0]
    assert f"{file}:2: log.dirs" in advice[1]
    assert "data_dir" in advice[1]
