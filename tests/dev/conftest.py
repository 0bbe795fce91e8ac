"""A development server of the test's own, started as a stranger starts it, and the tools a stranger has."""

from __future__ import annotations

import os
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.dev.stranger import Stranger
from tests.interop.programs import TOOLS, java_programs
from tests.shipped.dev import DevBroker
from tests.shipped.ports import free_port


@pytest.fixture
def dev(tmp_path: Path) -> Iterator[DevBroker]:
    with DevBroker(tmp_path) as broker:
        yield broker


@pytest.fixture(scope="session")
def left_behind(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The data directory of a development server that was started once and ended well."""
    with DevBroker(tmp_path_factory.mktemp("left-behind")) as broker:
        pass
    return broker.directory / "data"


@pytest.fixture
def stopped(left_behind: Path, tmp_path: Path) -> DevBroker:
    """A development server that is not running, with a data directory of its own, to be changed."""
    shutil.copytree(left_behind, tmp_path / "data")  # with the modes of directories and files
    return DevBroker(tmp_path)


@pytest.fixture(scope="module")
def stranger(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stranger]:
    """Somebody in the directory of a running development server, with a shell."""
    # With port 0, ::1 would get another port than 127.0.0.1, and kcat ends if `localhost` leads it there.
    with DevBroker(tmp_path_factory.mktemp("stranger"), port=free_port()) as broker:
        yield Stranger(broker)


@pytest.fixture(scope="session")
def kafka_scripts(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with `kafka-topics.sh` and its siblings, to be put on the path."""
    programs, reason = java_programs()
    if programs is None:
        pytest.skip(reason)
    directory = tmp_path_factory.mktemp("kafka-scripts")
    for tool, main in TOOLS.items():
        script = directory / f"{tool}.sh"
        script.write_text(f'#!/bin/sh\nexec {shlex.join(programs.tool_command(main))} "$@"\n')
        os.chmod(script, 0o755)
    return directory
