"""An operator can change the level of exactly the loggers that the broker has."""

import re
from pathlib import Path

from rivven.telemetry.log_levels import LOGGERS


def test_every_broker_logger_is_in_the_list_of_adjustable_loggers():
    root = Path(__file__).parents[2]
    source = "".join(
        path.read_text()
        for name in ("rivven", "rivven_keys", "rivven_shared")
        for path in (root / name).rglob("*.py")
    )
    assert {"root", "rivven", *re.findall(r'ogger\("(rivven[\w.]*)"', source)} == set(LOGGERS)
