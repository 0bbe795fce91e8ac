"""`rivven-client` as somebody installs it who has no broker: from this folder and from a repository."""

from __future__ import annotations

import subprocess
import sys
import venv
from pathlib import Path

import pytest

from rivven.testing import Broker
from tests.architecture.source import ROOT

pytestmark = pytest.mark.nightly

PROGRAM = """
import asyncio
import importlib.util

from rivven_client import TEXT, TLS, Consumer, Login, Producer, Record, Sent, sync

assert importlib.util.find_spec("rivven") is None, "the broker is not here"
LOGIN: Login = {"servers": "%s", "auth": ("ann", "secret"), "tls": TLS(ca="%s")}


def length(record: Record[str]) -> int:
    return len(record.value or "")


async def main() -> int:
    async with Producer(values=TEXT, **LOGIN) as producer:
        sent: Sent = await producer.send("t", "hello")
    async with Consumer("t", values=TEXT, **LOGIN) as consumer:
        return length(await anext(consumer)) + sent.offset


print(asyncio.run(main()))
with sync.Consumer("t", **LOGIN) as plain:
    raw: bytes | None = next(plain).value
"""


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An environment with what the client needs, and nothing of ours."""
    directory = tmp_path_factory.mktemp("client")
    venv.create(directory / "venv", with_pip=True)
    return directory


@pytest.mark.timeout(300)
@pytest.mark.parametrize("source", ["folder", "repository"])
def test_client_package_works_without_the_broker_and_passes_type_checks(place: Path, source: str) -> None:
    if source == "repository" and not (ROOT / ".git").exists():
        pytest.skip("this is no clone")
    python = str(place / "venv" / "bin" / "python")
    wanted = {"folder": f"{ROOT}/client", "repository": f"git+file://{ROOT}#subdirectory=client"}[source]
    install = [python, "-m", "pip", "install", "-q", "--disable-pip-version-check", "--force-reinstall"]
    done = subprocess.run(
        [*install, "--no-deps", wanted] if source == "repository" else [*install, wanted],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    with Broker(topics=["t"], tls=True, users={"ann": "secret"}) as broker:
        program = place / "program.py"
        program.write_text(
            PROGRAM % (broker.bootstrap_servers, broker.settings_for("confluent")["ssl.ca.location"])
        )
        done = subprocess.run([python, str(program)], capture_output=True, text=True, cwd=place, check=False)
    assert (done.stdout, done.stderr) == ("5\n", "")
    checked = subprocess.run(
        [sys.executable, "-m", "mypy", "--strict", "--python-executable", python, str(program)],
        capture_output=True,
        text=True,
        cwd=place,
        check=False,
    )
    assert checked.returncode == 0, checked.stdout
