"""After `kill -9`, the broker skips what its resume point covers. The background check reads that."""

import pytest

from rivven.errors import ErrorCode
from rivven.log.resume_point import RESUME_NAME
from tests.conformance.client import Client, batch
from tests.shipped.broker import ShippedBroker
from tests.shipped.command import execute
from tests.shipped.earlier import ELEVENTH_RELEASE, RELEASED, TENTH_RELEASE, TWELFTH_RELEASE, program_of

QUICK = "from rivven.log import checkpoint\ncheckpoint.CHECKPOINT_SECONDS = 0.1"
CHECK_AT_ONCE = "from rivven.log import damage_check\ndamage_check.FIRST_SECONDS = 0"


@pytest.mark.medium
def test_start_after_a_kill_knows_the_producers_and_finds_skipped_damage_in_the_background(tmp_path):
    with ShippedBroker(tmp_path, settings={"log.wal.enable": False}).patch(
        QUICK, after_imports=True
    ) as broker:
        with Client(broker.connection()) as client:
            topic = client.create_topic()
            directory = broker.data / "partitions" / f"{client.topic_id(topic)}-0"
            producer_id, epoch = client.producer_id()
            sent = batch(bytes(50_000), producer_id=producer_id, producer_epoch=epoch, base_sequence=0)
            assert client.produce(topic, sent).base_offset == 0
        broker.until((directory / RESUME_NAME).exists)
        broker.kill()
        (segment,) = directory.glob("*.log")
        content = bytearray(segment.read_bytes())
        content[25_000] ^= 1
        segment.write_bytes(content)
        with Client(broker.start().connection()) as client:
            repeated = client.produce(topic, sent)
            assert (repeated.error_code, repeated.base_offset) == (0, 0)
        broker.kill()
        broker.patch(CHECK_AT_ONCE, after_imports=True)
        with Client(broker.start().connection()) as client:
            broker.until(lambda: client.fetch(topic, 0).error_code == ErrorCode.KAFKA_STORAGE_ERROR)
        assert broker.logs(f"{segment}, position")


@pytest.mark.slow
@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.parametrize(
    "commit",
    [
        RELEASED,
        pytest.param(TWELFTH_RELEASE, marks=pytest.mark.nightly),
        pytest.param(ELEVENTH_RELEASE, marks=pytest.mark.nightly),
        pytest.param(TENTH_RELEASE, marks=pytest.mark.nightly),
    ],
)
def test_earlier_release_in_between_loses_nothing(tmp_path, commit, end):
    released, values = program_of(commit, tmp_path), [bytes([number]) * 50_000 for number in range(3)]
    with ShippedBroker(tmp_path).patch(QUICK, after_imports=True) as broker:
        this = broker.program
        with Client(broker.connection()) as client:
            topic = client.create_topic()
            point = broker.data / "partitions" / f"{client.topic_id(topic)}-0" / RESUME_NAME
            producer_id, epoch = client.producer_id()
            sent = [
                batch(value, producer_id=producer_id, producer_epoch=epoch, base_sequence=number)
                for number, value in enumerate(values)
            ]
            assert client.produce(topic, sent[0]).base_offset == 0
        broker.until(point.exists)
        getattr(broker, end)()
        verified = execute([released, "log", "verify", broker.data])
        assert verified.returncode == 0, verified.stdout + verified.stderr
        broker.program = released
        with Client(broker.start().connection()) as client:
            assert [client.produce(topic, each).base_offset for each in sent[:2]] == [0, 1]
        broker.kill()
        # 0.9.1 removes the point. 0.9.2 uses it, and lists what it has skipped in a file of its own.
        skipped = point.with_name("skipped-batches.tmp")
        assert point.exists() == (commit != TENTH_RELEASE)
        assert skipped.exists() == (commit == ELEVENTH_RELEASE and end == "kill")
        broker.program = this
        with Client(broker.start().connection()) as client:
            assert [client.produce(topic, each).base_offset for each in sent] == [0, 1, 2]
            assert client.values(topic) == values
        assert not skipped.exists()
