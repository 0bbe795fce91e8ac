"""The audit log of a shipped broker as a test reads it: with `json` and `hashlib` alone."""

from __future__ import annotations

import hashlib
import json
import time
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from rivven.audit.chain import Chain, Head, line_hash
from rivven.audit.events import AuditEvent
from rivven.audit.file_tail import read_tail
from rivven.log.files import OsFiles
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.command import execute

WAIT_SECONDS_MAX = 60.0
Event = dict[str, Any]


def log_of(broker: ShippedBroker) -> Path:
    return broker.data / "audit" / "audit.log"


def events(broker: ShippedBroker) -> list[Event]:
    """Every finished line so far."""
    content = log_of(broker).read_bytes()
    return [json.loads(line) for line in content[: content.rfind(b"\n") + 1].splitlines()]


def wait_for(broker: ShippedBroker, wanted: Callable[[Event], bool], count: int = 1) -> list[Event]:
    """The matching events, once there are `count`."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while True:
        found = [event for event in events(broker) if wanted(event)]
        if len(found) >= count:
            return found
        assert time.monotonic() < deadline, f"{len(found)} of {count} events: {broker.tail(2000)}"
        time.sleep(0.02)


def assert_chained(lines: Sequence[bytes]) -> None:
    """From the first line of a chain on, each names the SHA-256 of the one before."""
    previous, sequence = "0" * 64, 0
    for line in lines:
        fields = json.loads(line)
        assert (fields["sequence"], fields["previous"]) == (sequence, previous)
        previous, sequence = hashlib.sha256(line).hexdigest(), sequence + 1


def rivven_audit(*arguments: object, code: int = 0) -> str:
    """`rivven audit ...`; its output."""
    command = [str(RIVVEN), "audit", *map(str, arguments)]
    done = execute(command)
    assert done.returncode == code, f"{command}: {done.returncode} {done.stdout}{done.stderr}"
    return done.stdout


def _forget_stop(broker: ShippedBroker) -> None:
    """Lets added lines pass for those of a run that has crashed."""
    log_of(broker).with_name("stopped").unlink(missing_ok=True)


def grow(broker: ShippedBroker, files: int, file_bytes: int) -> None:
    """Continues a stopped broker's trail with closed files, as months of use would."""
    log = log_of(broker)
    head = read_tail(OsFiles().open(str(log), "read")).head
    assert head is not None
    log.rename(f"{log}.{0:020d}")
    _forget_stop(broker)
    chain, now_ms = Chain(head), int(datetime.now(UTC).timestamp() * 1000)
    use = AuditEvent("authorization", "describe", "topic:t", "allowed", details={"names": ["x" * 1000] * 60})
    for _ in range(files):
        path = Path(f"{log}.{chain.head.next_sequence:020d}")
        path.write_bytes(
            b"".join(chain.append(use, now_ms).data + b"\n" for _ in range(file_bytes // 60_000))
        )


def append_unredacted(broker: ShippedBroker, texts: Sequence[str]) -> None:
    """Adds a line with these secrets to a stopped broker's trail, as 0.4.0 would have written it."""
    last = log_of(broker).read_bytes().splitlines()[-1]
    chain = Chain(Head(json.loads(last)["sequence"] + 1, line_hash(last)))
    line = chain.append(AuditEvent("authentication", "login", reason="TEXTS"), int(time.time() * 1000)).data
    _forget_stop(broker)
    with log_of(broker).open("ab") as log:
        log.write(line.replace(b"TEXTS", " ".join(map(repr, texts)).encode()) + b"\n")
