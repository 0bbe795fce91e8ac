"""The generators of the manual's tables follow their sources, and refuse what a table would omit."""

from __future__ import annotations

import pytest

from tools.pages.alerts import alerts_page
from tools.pages.commands import commands_page
from tools.pages.levels import FEATURES, levels_table

RULE = """\
spec:
  groups:
    - rules:
        - alert: RivvenTired
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: A broker is tired.
"""
CONSTANTS = [f"{name} = 2" for feature in FEATURES for name in feature.constants.split()]


def test_alert_row_joins_the_comments_lines_and_links_from_the_page() -> None:
    comment = "          # What to do: Read\n          # [this](docs/operate/speed.md#pauses).\n"
    row = "| `RivvenTired` | warning | 2m | A broker is tired. | Read [this](../operate/speed.md#pauses). |\n"
    assert alerts_page(RULE + comment).endswith(row)


def test_alert_without_advice_is_refused() -> None:
    with pytest.raises(ValueError, match="RivvenTired needs a comment"):
        alerts_page(RULE)


def test_level_of_a_row_is_that_of_its_constant() -> None:
    table = levels_table([*CONSTANTS, "TENANTS_LEVEL: Final = 42"])
    assert table.endswith("| 42 | [tenants](tenants.md) | refused |\n")


def test_level_constant_without_a_row_is_refused() -> None:
    with pytest.raises(ValueError, match="TELEPORT_LEVEL"):
        levels_table([*CONSTANTS, "TELEPORT_LEVEL = 11"])


def test_row_whose_level_constant_is_gone_is_refused() -> None:
    with pytest.raises(ValueError, match="TENANTS_LEVEL"):
        levels_table(line for line in CONSTANTS if not line.startswith("TENANTS_LEVEL"))


def test_command_row_has_arguments_and_options_but_no_old_spelling() -> None:
    [row] = [line for line in commands_page().splitlines() if line.startswith("| `rivven topic create` |")]
    assert "`NAME`" in row and "`--replication-factor`" in row
    assert "--replicas" not in row
