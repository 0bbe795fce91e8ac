"""A real rsyslogd on a free port of 127.0.0.1."""

from __future__ import annotations

import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.shipped.pki import Pki, make_pki
from tests.shipped.ports import free_port

WAIT_SECONDS_MAX = 20.0
MODULES = (
    "usr/lib/rsyslog/lmnsd_gtls.so",
    "usr/lib64/rsyslog/lmnsd_gtls.so",
    "usr/lib/*/rsyslog/lmnsd_gtls.so",
)
"""Where distributions put rsyslog's TLS driver."""


@dataclass
class Rsyslog:
    """A syslog daemon with one input; what it gets is in `log`, the message alone on each line."""

    port: int
    log: Path

    def lines(self, count: int) -> list[bytes]:
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while True:
            found = self.log.read_bytes().splitlines() if self.log.exists() else []
            if len(found) >= count:
                return found
            assert time.monotonic() < deadline, found
            time.sleep(0.05)


def rsyslog_config(transport: str, port: int, log: Path, pki: Pki) -> str:
    load = "imudp" if transport == "udp" else "imtcp"
    tls = ""
    if transport == "tls":
        tls = ' streamdriver.name="gtls" streamdriver.mode="1" streamdriver.authmode="anon"'
    return f"""
global(workDirectory="{log.parent}" maxMessageSize="128k"
       defaultNetstreamDriverCAFile="{pki.ca}"
       defaultNetstreamDriverCertFile="{pki.certificate}"
       defaultNetstreamDriverKeyFile="{pki.key}")
module(load="{load}"{tls})
template(name="only" type="string"
         string="%syslogfacility-text%.%syslogseverity-text% %app-name% %msgid%:%msg%\\n")
input(type="{load}" address="127.0.0.1" port="{port}" ruleset="audit")
ruleset(name="audit") {{ action(type="omfile" file="{log}" template="only") }}
"""


@contextmanager
def rsyslog(transport: str, directory: Path, port: int = 0) -> Iterator[Rsyslog]:
    """`transport` is udp, tcp or tls. The authority of its certificate is `pki/ca.crt` in the directory."""
    binary = shutil.which("rsyslogd") or shutil.which("/usr/sbin/rsyslogd")
    if binary is None:
        pytest.skip("rsyslogd is not installed")
    if transport == "tls" and not [file for places in MODULES for file in Path("/").glob(places)]:
        pytest.skip("rsyslog's TLS driver (rsyslog-gnutls) is not installed")
    made = Rsyslog(port or free_port(), directory / "received.log")
    config = directory / "rsyslog.conf"
    config.write_text(rsyslog_config(transport, made.port, made.log, make_pki(directory / "pki")))
    process = subprocess.Popen(
        [binary, "-n", "-f", config, "-i", directory / "rsyslog.pid"],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        wait_for_port(made.port, transport)
        yield made
    finally:
        process.terminate()
        process.wait(10)


def wait_for_port(port: int, transport: str) -> None:
    kind = socket.SOCK_DGRAM if transport == "udp" else socket.SOCK_STREAM
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while time.monotonic() < deadline:
        with socket.socket(socket.AF_INET, kind) as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                return  # taken: somebody listens
        time.sleep(0.05)
    raise AssertionError("the syslog daemon does not listen")
