"""The rules of groups as transcripts: each file is a story, replayed and compared."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.unit.groups.transcript import Transcript

STORIES = sorted((Path(__file__).parent / "transcripts").glob("*.txt"))


@pytest.mark.parametrize("story", STORIES, ids=lambda path: path.stem)
def test_group_coordinator_reproduces_each_golden_request_transcript_exactly(story: Path) -> None:
    expected = story.read_text()
    assert Transcript().run(expected) == expected


def test_at_least_twelve_group_transcripts_are_found() -> None:
    assert len(STORIES) >= 12
