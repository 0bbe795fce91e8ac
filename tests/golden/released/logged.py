"""Data directories whose write-ahead log must be replayed, as a power failure leaves them.

`python -m tests.golden.released.logged COMMIT` writes the archives with the code of that commit. As in
`sites.py`, they hold no signing key in the clear, and passwords and keyrings were made for these tests alone.
"""

import json
import os
import sys
import tarfile
import tempfile
from pathlib import Path

from rivven.log.files import OsFiles
from rivven.log.wal_format import segment_of
from rivven.log.wal_inspection import inspect_wal
from rivven.log.wal_segment_check import entries_in
from rivven.protocol.api import ApiKey
from tests.conformance.client import Client, batch, produce_request
from tests.golden.released.sites import HERE, PROTOCOL, initialise, write_archive
from tests.shipped.broker import ADMIN, ShippedBroker, unpack
from tests.shipped.connection import Account
from tests.shipped.earlier import program_of

FIRST_WRITER = "16b1ebc6"
"""The commit that introduced the log, before 0.5.0."""
KINDS = ("plain", "encrypted")
TOPIC = "logged"
VALUES = [[b"record %d of partition %d" % (n, partition) for n in range(4)] for partition in (0, 1)]
"""Each partition has its first record in its segment. The others are only in the write-ahead log."""

SMALL_AND_AT_ONCE = """
from rivven.log import wal
wal.FILE_BYTES, wal.WANTED_SYNCS = 64 << 12, 1
"""


def configured(kind, directory):
    extra = {"audit": {"enabled": False}}
    if kind == "encrypted":
        extra["storage"] = {"encryption": {"enabled": True}}
    return ShippedBroker(directory, protocols=(PROTOCOL,), extra=extra)


def restored(commit, kind, directory):
    """A broker on a copy of the archive. It does not run yet."""
    broker = configured(kind, directory)
    with tarfile.open(HERE / f"{commit}-logged-{kind}.tar.xz") as archive:
        unpack(archive, directory)
    broker.admin = Account(ADMIN, json.loads((directory / "notes.json").read_text())["password"])
    return broker


def is_logged(data):
    return (data / "durable-ends").read_bytes()[4:6] == b"\0\2"


def lose_unsynced(data):
    """Cut off the segments what the frames have. Returns the frames."""
    frames = inspect_wal(OsFiles(), str(data)).frames
    for entry in entries_in(OsFiles(), frames):
        path = segment_of(f"{data}/partitions", entry)
        os.truncate(path, min(entry.position, os.path.getsize(path)))
    return frames


def write(commit, kind, program, directory):
    broker = configured(kind, directory)
    broker.program, broker.admin = program, Account(ADMIN, initialise(broker, program))
    with broker, Client(broker.connection(PROTOCOL)) as client:
        client.create_topic(TOPIC, 2, retention_ms="-1")
        client.call(ApiKey.PRODUCE, 9, produce_request(TOPIC, *(batch(values[0]) for values in VALUES)))
        broker.until(lambda: is_logged(broker.data))
        for partition, values in enumerate(VALUES):
            for value in values[1:]:
                client.produced(TOPIC, value, partition=partition)
        broker.kill()
    assert len(lose_unsynced(broker.data)) == 6
    (directory / "notes.json").write_text(json.dumps({"password": broker.admin.password}))
    paths = (*sorted(directory.glob("broker-data*")), directory / "notes.json")
    write_archive(f"{commit}-logged-{kind}", directory, paths)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as place:
        writer = program_of(sys.argv[1], Path(place))
        Path(place, f"source-{sys.argv[1]}", "sitecustomize.py").write_text(SMALL_AND_AT_ONCE)
        for each in KINDS:
            write(sys.argv[1], each, writer, Path(place, each))
