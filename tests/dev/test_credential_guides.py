"""The guides to users and API tokens, typed from top to bottom, print what they show."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.dev.stranger import Stranger
from tests.shipped.dev import DevBroker

pytestmark = [pytest.mark.slow, pytest.mark.nightly_variants]

GUIDES = Path(__file__).parents[2] / "docs/secure"


@pytest.mark.parametrize("page", ["api-tokens.md", "users.md"])
def test_guide_prints_what_it_shows(dev: DevBroker, page: str) -> None:
    blocks = re.findall(r"^```console\n(.*?)^```$", (GUIDES / page).read_text(), re.MULTILINE | re.DOTALL)
    assert len(blocks) >= 3
    stranger = Stranger(dev)
    for block in blocks:
        stranger.types(block)
