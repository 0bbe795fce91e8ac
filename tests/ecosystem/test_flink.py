"""A Flink job with a Kafka source and sink, resumed from its checkpoint."""

from __future__ import annotations

import pytest
import yaml

from tests.ecosystem.installing import java_command

pytestmark = pytest.mark.nightly


class Clicks:
    def __init__(self, topics):
        self.expected = []
        self._topics = topics
        topics.create_topic("clicks", 2)
        topics.create_topic("results", 2)

    def feed(self):
        for partition in (0, 1):
            clicks = [f"click {len(self.expected) + n:06}" for n in range(100)]
            self._topics.write("clicks", clicks, partition=partition)
            self.expected += map(str.upper, clicks)

    def results(self):
        return sorted(self._topics.values("results"))

    def arrived(self):
        """Flink commits the group's offsets when a checkpoint is complete."""
        committed = self._topics.committed("flink")
        return committed == len(self.expected) and set(self.results()) >= set(self.expected)


def configure(directory):
    """Write Flink's own settings, so that the next start resumes from the newest checkpoint."""
    hosts = ("rest.address", "rest.bind-address", "jobmanager.bind-host", "taskmanager.bind-host")
    settings = dict.fromkeys(hosts, "127.0.0.1") | {
        "io.tmp.dirs": str(directory),
        "web.tmpdir": str(directory),
        "restart-strategy.type": "none",  # A retry would hide a wrong answer of the broker.
        "execution.checkpointing.interval": "2 s",
        "execution.checkpointing.dir": (directory / "checkpoints").as_uri(),
        "execution.checkpointing.externalized-checkpoint-retention": "RETAIN_ON_CANCELLATION",
    }
    if complete := [path.parent for path in directory.glob("checkpoints/*/chk-*/_metadata")]:
        newest = max(complete, key=lambda path: int(path.name.removeprefix("chk-")))
        settings["execution.state-recovery.path"] = newest.as_uri()
    (directory / "config.yaml").write_text(yaml.safe_dump(settings))


def test_flink_job_resumes_from_its_checkpoint(manual):
    manual.follow("flink", "Flink")
    clicks = Clicks(manual.topics)
    clicks.feed()
    configure(manual.directory)
    job = manual.start("flink", java_command("flink", "UpperCase"))
    job.until(clicks.arrived)

    job.kill()
    clicks.feed()
    configure(manual.directory)
    job.start()
    job.until(clicks.arrived)

    assert clicks.results() == clicks.expected
    assert not manual.unused_rights()


@pytest.mark.parametrize("naming", ["INCREMENTING", "POOLING"])
def test_flink_exactly_once_sink_writes_no_duplicates_when_killed(manual, naming):
    manual.follow("flink", "Flink", "Exactly once in Flink")
    if naming == "POOLING":
        manual.rivven(
            "acl", "add", "--allow", "--principal=user:flink", "--resource=topic:results", "--action=consume"
        )
    clicks = Clicks(manual.topics)
    clicks.feed()
    configure(manual.directory)
    job = manual.start("flink", java_command("flink", "UpperCase", naming))
    job.until(clicks.arrived)

    manual.crash_in_a_transaction(job, "results", clicks.feed)
    clicks.feed()
    configure(manual.directory)
    job.start()
    job.until(lambda: clicks.arrived() and not manual.topics.has_open_transaction("results"))

    assert clicks.results() == clicks.expected
    assert not manual.unused_rights()
