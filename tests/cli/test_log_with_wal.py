"""`rivven log` and other offline commands on a directory whose write-ahead log waits for its replay."""

import json
import os

import pytest

from rivven.log.files import OsFiles
from rivven.log.identity import mark_as_cluster_member, read_identity
from rivven.protocol.api import ApiKey
from tests.conformance.client import Client, batch, produce_request
from tests.golden.released.logged import PROTOCOL, TOPIC, VALUES, is_logged, lose_unsynced, restored
from tests.shipped.broker import RIVVEN, BrokerDidNotStart, ShippedBroker
from tests.shipped.command import execute
from tests.shipped.earlier import FIFTH_RELEASE

pytestmark = pytest.mark.slow

PARTITIONS = 100


def log(*arguments, code=0, cwd=None):
    done = execute([RIVVEN, "log", *map(str, arguments)], cwd=cwd)
    assert done.returncode == code, done.stdout + done.stderr
    return done


def state_of(data):
    return {path: (path.stat().st_size, path.stat().st_mtime_ns) for path in data.rglob("*")}


def damage_frame(data, number):
    with (data / "wal-0").open("r+b") as file:
        file.seek(number * 4096 + 100)
        file.write(b"damage")


def test_log_commands_verify_dump_and_replay_the_wal_of_a_killed_broker(tmp_path):
    with ShippedBroker(tmp_path) as broker, Client(broker.connection()) as client:
        data, sent = broker.data, []
        client.create_topic(TOPIC, PARTITIONS)
        segment = data / f"partitions/{client.topic_id(TOPIC)}-7/{0:020d}.log"

        def send():
            sent.append(b"value %d" % len(sent))
            request = produce_request(TOPIC, *[batch(sent[-1])] * PARTITIONS)
            [answer] = client.call(ApiKey.PRODUCE, 9, request).responses
            assert not any(each.error_code for each in answer.partition_responses)

        broker.until(lambda: send() or is_logged(data))
        for _ in range(3):
            send()
        broker.kill()
    assert {(data / name).stat().st_mode & 0o777 for name in ("wal-0", "wal-1")} == {0o600}
    assert lose_unsynced(data) and sent[-1] not in segment.read_bytes()
    before = state_of(data)

    report = json.loads(log("verify", data, "-o", "json").stdout)
    assert report["records"] == len(sent) * PARTITIONS
    assert (
        "only in the write-ahead log"
        in {each["path"]: each["reason"] for each in report["findings"]}[str(segment)]
    )
    dumped = log("dump", "--records", segment)
    assert sent[-1].decode() in dumped.stdout and "only in the write-ahead log" in dumped.stderr
    assert log("repair", data, "--dry-run").stdout == "would replay the write-ahead log\n"
    assert state_of(data) == before

    assert "Nothing is lost" in log("repair", data).stdout
    assert sent[-1] in segment.read_bytes() and not is_logged(data) and not list(data.glob("wal-*"))
    assert "Nothing is damaged" in log("repair", data).stdout


def test_log_repair_suggested_after_wal_damage_lets_the_broker_serve_the_undamaged_records(tmp_path):
    broker = restored(FIFTH_RELEASE, "plain", tmp_path)
    data = broker.data
    damage_frame(data, 3)
    damage_frame(data, 5)
    with pytest.raises(BrokerDidNotStart, match="rivven log repair"):
        broker.start()
    first, second = sorted(path.parent for path in data.glob("partitions/*/*.log"))
    before = state_of(data)
    assert "a frame is damaged" in log("verify", data, code=7).stdout
    assert "a frame is damaged" in log("dump", *first.glob("*.log"), code=7).stderr
    assert f"repair {data} first" in log("repair", second, "--yes", code=7).stderr
    assert "may have had acknowledged records" in log("repair", data, code=2).stdout
    plan = json.loads(log("repair", data, "--dry-run", "-o", "json").stdout)
    assert [(row["first_offset"], row["last_offset"]) for row in plan["given_up"]] == [(None, None)] * 2 + [
        (2, 2)
    ]
    doubts = {row["path"]: row["first_offset"] for row in plan["may_be_lost"]}
    assert doubts[str(first)] == 3 and str(second) not in doubts
    assert state_of(data) == before

    log("repair", data, "--yes")
    log("verify", data)
    with broker, Client(broker.connection(PROTOCOL)) as client:
        assert client.values(TOPIC) == VALUES[0][:3]
        assert client.values(TOPIC, partition=1) == [*VALUES[1][:2], VALUES[1][3]]


@pytest.mark.skipif(os.geteuid() != 0, reason="it takes root")
def test_files_written_by_log_repair_as_root_belong_to_the_data_owner(tmp_path):
    data, service = restored(FIFTH_RELEASE, "plain", tmp_path).data, 54321
    damage_frame(data, 3)
    for path in (data, *(before := set(data.rglob("*")))):
        os.chown(path, service, service)
    log("repair", data, "--yes")
    assert set(data.rglob("*")) - before
    assert {(path.stat().st_uid, path.stat().st_gid) for path in data.rglob("*")} == {(service, service)}


def test_log_commands_find_the_write_ahead_log_through_relative_paths(tmp_path):
    data = restored(FIFTH_RELEASE, "plain", tmp_path).data
    segment = min(data.glob("partitions/*/*.log"))
    for cwd in (segment.parent, segment.parent.parent, data):
        for path in (segment.relative_to(cwd), segment.parent.relative_to(cwd)):
            assert json.loads(log("verify", path, "-o", "json", cwd=cwd).stdout)["records"] == len(VALUES[0])
        assert len(log("dump", segment.relative_to(cwd), cwd=cwd).stdout.splitlines()) == len(VALUES[0])


def test_log_repair_on_a_cluster_member_says_that_its_replicas_are_copied_again(tmp_path):
    data = restored(FIFTH_RELEASE, "plain", tmp_path).data
    mark_as_cluster_member(OsFiles(), str(data), read_identity(OsFiles(), f"{data}/identity.json"))
    (data / "wal-0").unlink()
    replicas = len(list(data.glob("partitions/*")))
    assert f"have {replicas} replicas copied anew" in log("repair", data, "--dry-run").stdout
    assert "start the node" in log("repair", data, "--yes").stdout
    assert "only what no other replica has" in log("repair", data, "--dry-run").stderr


def test_offline_metadata_change_replays_the_write_ahead_log_first(tmp_path):
    broker = restored(FIFTH_RELEASE, "plain", tmp_path)
    command = [
        RIVVEN,
        "server",
        "reset-password",
        "--config",
        broker.config_path,
        "--user",
        broker.admin.user,
    ]
    done = execute(command)
    assert done.returncode == 0, done.stderr
    assert not is_logged(broker.data)
    assert json.loads(log("verify", broker.data, "-o", "json").stdout)["records"] == sum(map(len, VALUES))
