"""The commands that read the files of an audit trail."""

from __future__ import annotations

import time
from functools import cache, partial
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from benches.features.rows import Peer, Row
from benches.features.testbed import Testbed, require
from rivven.audit.chain import Chain, Head
from rivven.audit.events import AuditEvent

LINES_OF_A_CHECKPOINT, MS_OF_A_LINE = 500, 100
RARE_USER = "user:auditor"
COLUMNS = "[.timestamp, .principal, .action, .resource, .result, .client_ip, (.details | tojson)] | @csv"


def _event(number: int) -> AuditEvent:
    """Logins and decisions in turn. Only the first is of `RARE_USER`."""
    if number % 2:
        what = "authorization", "consume", f"topic:events-{number % 150}", "allowed"
    else:
        what = "authentication", "login", "", "success"
    return AuditEvent(
        *what,
        f"user:service-{number % 41}" if number else RARE_USER,
        client_ip=f"192.0.2.{number % 250}",
        listener="clients",
        mechanism="SCRAM-SHA-256",
        details={
            "client_id": "billing",
            "groups": ["services"],
            "tls": True,
            "scope": None,
            "token_id": None,
        },
    )


@cache
def _trail(testbed: Testbed, count: int) -> Path:
    """The one file of a signed trail that ends now."""
    (folder := testbed.directory / f"trail-{count}").mkdir()
    key, chain = Ed25519PrivateKey.generate(), Chain(Head())
    public = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    (folder / "signing.pub").write_bytes(public)
    began_ms = int(time.time() * 1000) - count * MS_OF_A_LINE
    with (folder / "audit.log").open("wb") as file:
        for number in range(count):
            at_ms = began_ms + number * MS_OF_A_LINE
            if number % LINES_OF_A_CHECKPOINT == 1 or number == count - 1:
                line = chain.checkpoint(at_ms, key.sign, "bench")
            else:
                line = chain.append(_event(number), at_ms)
            file.write(line.data + b"\n")
    return folder / "audit.log"


def _verify(testbed: Testbed, count: int) -> float:
    seconds = testbed.run(*testbed.rivven, "audit", "verify", _trail(testbed, count).parent)
    require(str(count).encode() in testbed.output(), "the number of lines")
    return seconds


def _report(testbed: Testbed, count: int) -> float:
    seconds = testbed.run(*testbed.rivven, "audit", "report", "--since", "1d", _trail(testbed, count).parent)
    require(b"events-3" in testbed.output(), "a topic that was used")
    return seconds


def _search(testbed: Testbed, count: int) -> float:
    words = "audit", "search", "--principal", RARE_USER, _trail(testbed, count).parent
    seconds = testbed.run(*testbed.rivven, *words)
    require(testbed.output().count(RARE_USER.encode()) == 1, "the one event")
    return seconds


def _export(testbed: Testbed, count: int) -> float:
    words = "audit", "export", "-o", "csv", _trail(testbed, count).parent
    return testbed.run(*testbed.rivven, *words, lines=count + 1)


def _follow_hashes(testbed: Testbed, count: int) -> float:
    return testbed.run(*testbed.floor, "follow_hashes", _trail(testbed, count))


def _grep(testbed: Testbed, count: int) -> float:
    return testbed.run("grep", "-F", RARE_USER, _trail(testbed, count), lines=1)


def _jq(testbed: Testbed, count: int) -> float:
    return testbed.run("jq", "-r", COLUMNS, _trail(testbed, count), lines=count)


_HASHING = Peer("parsing and hashing", _follow_hashes)
_row = partial(Row, unit="lines")

ROWS = [
    _row("audit-verify", "command", "`audit verify`", _verify, _HASHING, 100_000, target=2.5),
    _row("audit-report", "command", "`audit report`", _report, _HASHING, 100_000),
    _row("audit-search", "command", "`audit search`", _search, Peer("`grep`", _grep), 300_000),
    _row("audit-export", "command", "`audit export -o csv`", _export, Peer("`jq` with `@csv`", _jq), 20_000),
]
