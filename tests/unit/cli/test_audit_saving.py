"""How `audit save` tells from a trail's files whether its node has stopped."""

import pytest

from rivven.audit.chain import Chain, Head
from rivven.audit.events import AuditEvent
from rivven_cli.audit.save_trail import _has_stopped

START, STOP = (AuditEvent("lifecycle", action, "broker") for action in ("start", "stop"))
CHANGE = AuditEvent("acl_change", "create", "topic:orders")


@pytest.mark.parametrize(
    ("newest", "stopped"),
    [([], True), ([START], False), ([START, *[CHANGE] * 1000], False), ([*[CHANGE] * 1000, STOP], True)],
)
def test_stop_in_the_rotated_file_counts_only_if_no_start_follows(tmp_path, newest, stopped):
    chain = Chain(Head())
    for name, events in ((f"audit.log.{0:020d}", [START, STOP]), ("audit.log", newest)):
        (tmp_path / name).write_bytes(b"".join(chain.append(event, 1000).data + b"\n" for event in events))
    assert _has_stopped(tmp_path / "audit.log") is stopped
