"""Root follows the install pages word for word, in a sandbox with its own users, /etc and network.

This installation stands in for the one that pip would make, and `systemctl.py` for systemd.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.architecture.source import ROOT
from tests.deployment.programs import required
from tests.dev.runbook import blocks
from tests.shipped.command import RIVVEN

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.timeout(600),
    pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="it takes root on Linux"),
]

SYSTEMCTL = Path(__file__).with_name("systemctl.py")


def typed(page, heading, number=0):
    return blocks(ROOT / "docs" / page, heading)[number][1]


def pages():
    """The foreground broker of the first page is stopped once it is ready, as its reader would do."""
    command = re.sub(r"^.*(-m venv|pip install).*\n", "", typed("start/install.md", "As root"), flags=re.M)
    *prepare, serve = typed("start/install.md", "On a server").splitlines()
    tried = (
        f"{serve} --ready-file ready & until [ -e ready ]; do kill -0 $!; sleep 0.1; done; kill $!; wait $!"
    )
    certificates = typed("start/install.md", "Certificates")
    return "\n".join(
        [command, "umask 077", certificates, *prepare, tried, typed("operate/operations.md", "Under systemd")]
    )


def as_root(directory, script):
    """Returns what was printed, and the journal."""
    required("systemd-analyze")
    own = {
        name: directory / name.strip("/").replace("/", "-")
        for name in ("/etc", "/var/lib", "/opt", "/usr/local/bin", "/run", "/srv")
    }
    for folder in (*own.values(), own["/etc"] / "systemd/system", own["/opt"] / "rivven/bin"):
        folder.mkdir(parents=True)
    for folder in directory.rglob("*"):
        folder.chmod(0o755)
    own["/srv"].chmod(0o700)
    files = {
        own["/etc"] / "passwd": "root:x:0:0::/srv:/bin/sh\n",
        own["/etc"] / "group": "root:x:0:\n",
        own["/etc"] / "hosts": "127.0.0.1 localhost broker.example.com\n",
        own["/opt"] / "systemctl": f'#!/bin/sh\nexec {sys.executable} -P {SYSTEMCTL} "$@"\n',
    }
    for path, text in files.items():
        path.write_text(text)
        path.chmod(0o755)
    (own["/opt"] / "rivven/bin/rivven").symlink_to(RIVVEN)
    words = [required("bwrap"), "--die-with-parent", "--new-session", "--unshare-net", "--unshare-pid"]
    words += ["--dev", "/dev", "--proc", "/proc", "--perms", "1777", "--tmpfs", "/tmp", "--dir", "/var"]
    for path in ("/usr", "/bin", "/sbin", "/lib", "/lib64"):
        words += ["--ro-bind-try", path, path]
    for name, folder in own.items():
        words += ["--bind", folder, name]
    for path in sorted(
        {sys.base_prefix, sys.prefix, str(ROOT), *filter(os.path.isdir, filter(os.path.isabs, sys.path))}
    ):
        if not Path(path).is_relative_to("/usr"):  # It is there already, and would hide our /usr/local/bin.
            words += ["--dir", os.path.dirname(path), "--ro-bind", path, path]
    for python in Path("/usr/local/bin").glob("python3*"):  # Python's own images have it there.
        words += ["--ro-bind", python, python]
    environment = {"PATH": "/opt:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/srv"}
    environment |= {"RIVVEN_LISTENERS__0__BIND": "127.0.0.1:9093", "RIVVEN_ADMIN__BIND": "127.0.0.1:9094"}
    words += [
        "--ro-bind-try",
        "/etc/ld.so.cache",
        "/etc/ld.so.cache",
        "--chdir",
        "/srv",
        "sh",
        "-exc",
        script,
    ]
    done = subprocess.run(
        words,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=500,
        check=False,
    )
    journal = path.read_text() if (path := own["/run"] / "journal").exists() else ""
    assert done.returncode == 0, f"{done.stdout[-2000:]}\n{done.stderr[-3000:]}\n{journal[-3000:]}"
    return done.stdout, journal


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
    lines = [line for line in journal.splitlines() if denied in line]
    # The running broker, the reload, the check before the start, and the start.
    assert [line[:4] for line in lines] == ["<3>{", "<3>r", "<3>r", "<3>r"], journal
    assert '<6>{"time"' in journal and "server.tls.cert_path has changed" in journal
