from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import pytest

from rivven.core.watched_files import WatchedFiles
from tests.unit.peers.nodes import Nodes


@pytest.fixture
async def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Nodes]:
    monkeypatch.setattr("rivven.peers.credentials.WatchedFiles", partial(WatchedFiles, interval_s=0.01))
    async with Nodes(tmp_path) as started:
        yield started
