"""Root sets a node up by hand, as the manual says, in the sandbox of `root_sandbox.py`."""

from __future__ import annotations

import pytest

from tests.architecture.source import ROOT
from tests.deployment.root_sandbox import as_root, install_lines, needs_root
from tests.dev.runbook import blocks
from tests.dev.transcript import strip_output

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.timeout(600),
    needs_root,
]


def typed(page, heading, number=0):
    return strip_output(blocks(ROOT / "docs" / page, heading)[number][1])


def pages():
    """The foreground broker of the first page is stopped once it is ready, as its reader would do."""
    command = install_lines()
    *prepare, serve = typed("start/install.md", "On a server").splitlines()
    tried = (
        f"{serve} --ready-file ready & until [ -e ready ]; do kill -0 $!; sleep 0.1; done; kill $!; wait $!"
    )
    certificates = typed("start/install.md", "Certificates")
    return "\n".join(
        [command, "umask 077", certificates, *prepare, tried, typed("operate/operations.md", "Under systemd")]
    )


def fails(line):
    return f"if {line}; then exit 1; fi"


def test_service_installed_as_documented_starts_and_survives_later_root_commands(tmp_path):
    config = "--config /etc/rivven/rivven.yaml"
    encrypted = "storage: {encryption: {enabled: true, key_directory: /var/lib/rivven-keys}}"
    steps = [
        pages(),
        typed("secure/tls.md", "Runbook: rotate a server certificate"),
        "systemctl reload rivven",
        "chown root /etc/rivven/tls/server.key",
        fails("systemctl reload rivven"),
        fails("systemctl restart rivven"),
        """sh -c "$(sed -n 's/.*as root, run `\\(.*\\)`.*/\\1/p' /run/journal | tail -1)" """,
        f"rivven server reset-password {config} --user admin",
        f"echo '{encrypted}' >> /etc/rivven/rivven.yaml",
        f"rivven keys init {config}",
        "chown root /var/lib/rivven-keys",
        fails("systemctl restart rivven"),
        "grep 'run `chown rivven /var/lib/rivven-keys`' /run/journal",
        "chown rivven /var/lib/rivven-keys",
        "systemctl restart rivven",
        "systemctl reload rivven",
        "systemctl stop rivven",
        "echo not the service: $(find /var/lib/rivven* /etc/rivven ! -user rivven).",
    ]
    printed, journal = as_root(tmp_path, "\n".join(steps))
    assert "not the service: ." in printed
    denied = (
        "server.key: Permission denied: /etc/rivven/tls/server.key belongs to root:rivven with mode 600, and"
        " this process runs as rivven; as root, run `chown rivven /etc/rivven/tls/server.key`"
    )
    # The broker's own restart check reports it too, if that finishes before the stop.
    lines = [line for line in journal.splitlines() if denied in line and "next start would fail" not in line]
    # The running broker, the reload, the check before the start, and the start.
    assert [line[:4] for line in lines] == ["<3>{", "<3>r", "<3>r", "<3>r"], journal
    assert '<6>{"time"' in journal and "server.tls.cert_path has changed" in journal
