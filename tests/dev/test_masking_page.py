"""The examples of the pages that apply rules on data, typed as they stand, one after another."""

from __future__ import annotations

import json

import pytest

from tests.dev.runbook import blocks
from tests.dev.test_manual import DOCS

pytestmark = pytest.mark.slow


def test_billing_reads_the_card_and_the_analyst_does_not(stranger):
    rules, preparation, session = (
        text for _, text in blocks(DOCS / "secure/masking.md", "One topic, two readers")
    )
    stranger.broker.environment["XDG_CONFIG_HOME"] = str(stranger.directory / "config")
    stranger.saves("rules.yaml", rules)
    stranger.types(preparation)
    for step in f"\n{session}".split("\n$ ")[1:]:
        command, _, shown = step.partition("\n")
        assert stranger.types(command).strip() == shown.strip()

    # The later pages leave this mask, so the analyst's command shows the same after them.
    [(_, detection)] = blocks(DOCS / "secure/pii.md", "For some topics")
    stranger.saves("rules.yaml", detection)
    stranger.types(detection.splitlines()[0].removeprefix("# "))
    (_, shop), (_, commands) = blocks(DOCS / "operate/apply.md", "The first file")
    stranger.saves("shop.yaml", shop)
    stranger.types(commands)
    assert stranger.types(command).strip() == shown.strip()
    history = json.loads(stranger.types("rivven rules history -o json"))
    assert [bool(each["changed"] or each["removed"]) for each in history] == [False] * 3
