"""`rivven connect` as a process, for tests."""

from __future__ import annotations

import json
import os
import re
import signal
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

from rivven_shared.token_text import TOKEN_USER
from tests.shipped.broker import RIVVEN
from tests.shipped.command import spawn
from tests.shipped.connection import Account
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until


class Runner:
    """`keys` are those of connect.yaml. It logs in as the administrator, or with `account`."""

    def __init__(self, broker, directory, *, account=None, env=None, program=RIVVEN, **keys):
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.directory, self.program = directory, program
        self.config = directory / "connect.yaml"
        self.config.write_text(json.dumps(keys, indent=2))
        self.broker, self.login = broker, directory / "client.properties"
        self.log_in_as(account)
        self.log = directory / "runner.log"
        self.env = {**os.environ, **(env or {})}
        self.process = None

    def log_in_as(self, account):
        """Writes the client file."""
        # A runner hands its mechanism on to its transforms, so it keeps the default whatever the test uses.
        self.broker.connection(account=account).with_mechanism("SCRAM-SHA-256").librdkafka_file(self.login)
        with self.login.open("a") as file:
            file.write(f"admin.url={self.broker.admin_url()}\n")

    def log_in_with(self, token):
        """Writes the client file for a token that was just created or rotated."""
        self.log_in_as(Account(TOKEN_USER + token["info"]["id"], token["kafka_password"]))

    def start(self):
        command = [self.program, "connect", "--config", self.config, "--command-config", self.login]
        with self.log.open("ab") as log:
            self.process = spawn(command, log, cwd=self.directory, env=self.env)
        return self

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(60)

    def kill(self):
        self.process.kill()
        self.process.wait(60)

    def logged(self):
        return self.log.read_text()

    def children(self, name):
        """The ids of the processes that were started for a transform or source, the newest last."""
        return [int(pid) for pid in re.findall(rf"starts  \w+={name}  .*?pid=(\d+)", self.logged())]

    def until(self, condition, seconds=60):
        return until(condition, seconds, self.logged)

    def says(self, text):
        self.until(lambda: text in self.logged())

    def __enter__(self):
        return self.start()

    def __exit__(self, *_):
        self.kill()


def transform_runner(broker, directory, *, account=None, env=None, **pins):
    """A runner that has pinned the cluster's key. `pins` replace keys of its section `transforms`."""
    with admin_of(broker, account) as admin:
        key = admin.wasm_key()
    section = {"cluster_id": key.cluster_id, "cluster_key": "cluster.pub"} | pins
    runner = Runner(broker, directory, account=account, env=env, transforms=section)
    (directory / "cluster.pub").write_text(key.pem)
    return runner


class CommittedReader:
    """What a foreign client sees of a topic with `read_committed`."""

    def __init__(self, connection, topic, partitions=1):
        settings = {"group_id": "reader", "enable_auto_commit": False, "isolation_level": "read_committed"}
        self.consumer = Consumer(connection.librdkafka(fetch_wait_max_ms=50, **settings))
        self.consumer.assign(
            [TopicPartition(topic, number, OFFSET_BEGINNING) for number in range(partitions)]
        )
        self.messages = []

    def values(self):
        self.messages += [each for each in self.consumer.consume(100_000, 0.05) if not each.error()]
        return [each.value() for each in self.messages]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.consumer.close()


def is_running(pid):
    """A process that nobody has waited for yet has ended too."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False
