"""Stalls the disk of a shipped broker, and floods it with producers."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.conformance.client import Client, batch, produce_request
from tests.conformance.wire import frame
from tests.shipped.broker import ShippedBroker

PATIENCE_SECONDS = 180

_PATCH = """
import ctypes, os, threading, time

def stalled(call):
    def wait_then_call(*arguments):
        while threading.current_thread() is not threading.main_thread() and os.path.exists(FLAG):
            time.sleep(0.05)
        return call(*arguments)
    return wait_then_call

for name in ("fdatasync", "pwrite", "pwritev"):
    setattr(os, name, stalled(getattr(os, name)))
ctypes.CDLL.syncfs = staticmethod(stalled(ctypes.CDLL(None, use_errno=True).syncfs))
"""


class StallingDisk:
    """Patches a broker before its start, so that the writes and syncs of its threads can be held."""

    def __init__(self, broker: ShippedBroker) -> None:
        self._flag = broker.directory / "disk-stalls"
        broker.patch(f"FLAG = {str(self._flag)!r}{_PATCH}")

    @contextmanager
    def stalled(self) -> Iterator[None]:
        self._flag.touch()
        try:
            yield
        finally:
            self._flag.unlink()


class Flood(NamedTuple):
    """What one producer sends without waiting for responses. Each batch has one record."""

    requests: int
    record_bytes: int
    batches: int = 1
    acks: int = -1
    timeout_ms: int = 1000 * PATIENCE_SECONDS

    def send(self, client: Client, topic: str, partition: int = 0) -> Counter[int]:
        """Returns how many batches got each error code, once the broker has served all requests."""
        batches = [batch(bytes(self.record_bytes))] * self.batches
        request = produce_request(
            topic, *batches, partition=partition, acks=self.acks, timeout_ms=self.timeout_ms
        )
        data = frame(ApiKey.PRODUCE, 9, request, 1)
        client.sock.settimeout(PATIENCE_SECONDS)
        for _ in range(self.requests):
            client.send_raw(data)
        codes = Counter[int]()
        for _ in range(self.requests if self.acks else 0):
            [response] = client.receive(ApiKey.PRODUCE, 9, 1, PATIENCE_SECONDS).responses
            codes.update(each.error_code for each in response.partition_responses)
        client.call(ApiKey.METADATA, 12, m.MetadataRequest(topics=[]), PATIENCE_SECONDS)
        return codes
