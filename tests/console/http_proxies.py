"""Runs HAProxy and nginx on loopback with the snippets of the manual's section on the HTTP ports."""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import pytest
import yaml

from tests.architecture.source import ROOT
from tests.shipped.pki import Pki
from tests.shipped.waiting import until

_NGINX_FRAME = """
daemon off; master_process off; pid nginx.pid; events {}
http {
access_log off;
client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
SNIPPET
}
"""


def snippet(language: str, replacements: Mapping[str, str]) -> str:
    """Returns the section's first block in that language, with this machine's addresses and files."""
    section = (ROOT / "docs/operate/proxies.md").read_text().partition("## The HTTP ports")[2]
    text = re.findall(rf"```{language}\n(.*?)```", section, re.DOTALL)[0]
    for documented, own in replacements.items():
        assert documented in text
        text = text.replace(documented, own)
    return text


def admin_section(admin_port: int, proxy_port: int) -> dict[str, object]:
    replacements = {
        "10.0.0.5:9094": f"127.0.0.1:{admin_port}",
        "ops.example.com": f"localhost:{proxy_port}",
        "10.0.0.2": "127.0.0.1",
    }
    return yaml.safe_load(snippet("yaml", replacements))["admin"]


@contextmanager
def documented_proxy(
    name: str, directory: Path, pki: Pki, admin_port: int, port: int, changes: Mapping[str, str] | None = None
) -> Iterator[None]:
    """Runs `haproxy` or `nginx` at `port` until the block ends. `changes` are replaced in its snippet."""
    program = shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin")
    if program is None:
        pytest.skip(f"{name} is not installed")
    directory.mkdir(exist_ok=True)
    pem, file, log = directory / "ops.pem", directory / "proxy.conf", directory / "proxy.log"
    pem.write_bytes(pki.certificate.read_bytes() + pki.key.read_bytes())
    own = {"10.0.0.5:9094": f"127.0.0.1:{admin_port}", "/etc/ssl/ops.pem": str(pem), **(changes or {})}
    if name == "haproxy":
        file.write_text("global\n    maxconn 100\n" + snippet(name, own | {" :443": f" 127.0.0.1:{port}"}))
        command = [program, "-db", "-f", file]
    else:
        text = snippet(name, own | {"listen 443": f"listen 127.0.0.1:{port}"})
        file.write_text(_NGINX_FRAME.replace("SNIPPET", text))
        command = [program, "-p", directory, "-c", file, "-e", "stderr"]
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            until(lambda: process.poll() is not None or _listens(port), 60, log.read_text)
            assert process.poll() is None, log.read_text()
            yield
        finally:
            process.kill()


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
