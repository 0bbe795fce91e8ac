"""A shipped broker with encrypted topics, and the providers that it can keep its keys at."""

from __future__ import annotations

import json
import os
import shutil
import time
from contextlib import contextmanager

import pytest

from tests.conformance.encrypted import EncryptedUse
from tests.conformance.keys_commands import KeysCommand
from tests.shipped.broker import BrokerDidNotStart, ShippedBroker
from tests.shipped.openbao import OpenBao, openbao_program
from tests.shipped.waiting import until

READ_SECONDS = 30.0


@contextmanager
def running_openbao(directory):
    program, reason = openbao_program()
    if program is None:
        (pytest.fail if os.environ.get("RIVVEN_REQUIRE_INTEROP") == "1" else pytest.skip)(reason)
    directory.mkdir(parents=True, exist_ok=True)
    with OpenBao(program, directory) as bao:
        yield bao


def at_vault(server, directory, key="rivven"):
    """The settings of a provider at an OpenBao or a scripted server."""
    directory.mkdir(parents=True, exist_ok=True)
    token = directory / f"token-{server.url.rpartition(':')[2]}"
    token.touch(0o600)
    token.write_text(server.root_token)
    auth = {"method": "token", "token": f"file:{token}"}
    return {"key_source": "vault", "vault": {"address": server.url, "key": key, "auth": auth}}


def at_keyring(path=None):
    return {"key_source": "file"} | ({"file": {"path": str(path)}} if path else {})


def storage(provider, **more):
    return {"encryption": {"enabled": True, "provider_timeout_secs": 2, **provider, **more}}


class KeySite:
    """Remembers what was written, so that it can tell whether all of it is still there."""

    def __init__(self, directory, provider, **more):
        self.directory = directory
        self.broker = ShippedBroker(directory / "broker", extra={"storage": storage(provider, **more)})
        self.section = storage(provider, **more)
        self.store = self.broker.data.with_name(f"{self.broker.data.name}-keys")
        self.keys = KeysCommand(self.broker)
        self.records = {}
        self._copies = 0

    def __enter__(self):
        self.broker.start()
        return self

    def __exit__(self, *failure):
        self.broker.__exit__(*failure)
        assert failure[0] or "Traceback" not in self.broker.logged(), self.broker.tail()

    def configure(self, provider, **more):
        self.section = storage(provider, **more)
        self.broker.change(storage=self.section)

    def create(self, topic, **configs):
        EncryptedUse(self.broker).create(topic, **configs)
        self.records[topic] = []
        self.write(topic)

    def write(self, topic):
        value = f"record {len(self.records[topic])} of {topic}"
        EncryptedUse(self.broker).produce(topic, 1, value)
        self.records[topic].append(f"0 {value}")

    def key_file(self, topic):
        return self.store / "topics" / f"{self.keys.topic(topic)['topic_id']}.keys"

    def states(self):
        return {kek["key_id"]: kek["state"] for kek in self.keys.keks()}

    def shred(self, topic):
        """Returns the certificate."""
        self.keys("shred", "--topic", topic, "--yes")
        del self.records[topic]
        return json.loads((self.keys.place / f"erasure-{topic}.json").read_text())

    def assert_all_records_are_there(self):
        use = EncryptedUse(self.broker)
        assert {topic: use.read(topic, READ_SECONDS) for topic in self.records} == self.records

    def restart_check(self):
        """The node's verdict on a restart. The route answers "checking" while that takes long."""
        began, waited = time.monotonic(), 0.0

        def finished():
            nonlocal waited
            path = f"/v1/cluster/restart-check?check=recent&wait_secs=20&max_age_secs={waited:.3f}"
            [node] = self.keys.web.get(path).json["nodes"]
            waited = time.monotonic() - began + 1  # The next question takes the run that the first has begun.
            return node["verdict"] != "checking" and node

        return until(finished, 240)

    def assert_survives_a_crash(self):
        self.broker.kill()
        self.broker.start()
        self.assert_all_records_are_there()

    def a_copy_starts_with_all_records(self):
        """Starts another broker on a copy of the files, so that this one keeps the keys in its memory."""
        self._copies += 1
        copy = ShippedBroker(self.directory / f"copy-{self._copies}", extra={"storage": self.section})
        copy.admin = self.broker.admin
        shutil.copytree(self.broker.data, copy.data)
        shutil.copytree(self.store, copy.data.with_name(self.store.name))
        try:
            copy.start()
        except BrokerDidNotStart:
            assert "key" in copy.tail(), copy.tail()
            return False
        try:
            use = EncryptedUse(copy)
            return all(use.read(topic, 3) == values for topic, values in self.records.items())
        finally:
            copy.kill()
