"""What a start cannot see is not taken for missing: it refuses, or serves the rest, and loses nothing."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.conformance.client import Client
from tests.conformance.keys_commands import encrypted
from tests.shipped.broker import BrokerDidNotStart, ShippedBroker
from tests.shipped.unprivileged import bind_by_modes

pytestmark = pytest.mark.slow


@contextmanager
def unreadable(folder: Path) -> Iterator[None]:
    folder.chmod(0)
    try:
        yield
    finally:
        folder.chmod(0o700)


def test_unreadable_partition_is_offline_while_others_are_served(tmp_path: Path) -> None:
    broker = ShippedBroker(tmp_path)
    with broker, Client(broker.connection()) as client:
        for topic in ("hidden", "other"):
            client.produced(client.create_topic(topic), b"one")
        folder = broker.data / "partitions" / f"{client.topic_id('hidden')}-0"
    bind_by_modes(broker)
    with unreadable(folder), broker.unharmed(), Client(broker.connection()) as client:
        assert broker.logs(f"{folder.name} is offline")
        assert client.values("other") == [b"one"]
    with broker, Client(broker.connection()) as client:
        assert client.values("hidden") == [b"one"]


@pytest.mark.parametrize("name", ["partitions", "audit", "processes"])
def test_unreadable_data_folder_fails_the_start_with_a_one_line_error(tmp_path: Path, name: str) -> None:
    broker = ShippedBroker(tmp_path)
    broker.make_first_credential()
    (broker.data / name).mkdir(exist_ok=True)
    bind_by_modes(broker)
    refusal = rf"(?s)exit code 5: .*{name}.*Permission denied"
    with unreadable(broker.data / name), pytest.raises(BrokerDidNotStart, match=refusal), broker:
        pass
    assert "Traceback" not in broker.logged()


@pytest.mark.parametrize("fault", ["unreadable", "dangling link"])
def test_broker_does_not_initialise_an_empty_data_directory_if_the_key_store_is_unreadable(
    tmp_path: Path, fault: str
) -> None:
    broker = ShippedBroker(tmp_path / "broker", extra=encrypted(tmp_path))
    broker.make_first_credential()
    broker.data.rename(tmp_path / "unmounted-data")
    store = tmp_path / "key-store"
    if fault == "unreadable":
        store.chmod(0)
    else:
        store.rename(tmp_path / "unmounted-keys")
        store.symlink_to(tmp_path / "volume/keys")
    bind_by_modes(broker)
    with pytest.raises(BrokerDidNotStart, match=r"exit code 8: .*key-store"):
        broker.start()
    assert not broker.data.exists()
