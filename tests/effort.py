"""How much of a repetition runs: a sample in CI, and all of it in the soak."""

import math
import os

from hypothesis import settings

SHARE = 5
"""CI runs one of so many."""

_SEEDS_NAMED = "RIVVEN_SEEDS" in os.environ  # The variable is gone when the tests run.


def _is_soak() -> bool:
    """With `--hypothesis-seed` or `RIVVEN_SEEDS`, so that a failure of the soak repeats under either."""
    return _SEEDS_NAMED or not settings().derandomize


def examples(many: int) -> int:
    """The number of generated examples or histories."""
    return many if _is_soak() else math.ceil(many / SHARE)


def sample(places):
    """CI takes both ends and evenly spaced places between them."""
    places = list(places)
    return places if _is_soak() else places[:-1:SHARE] + places[-1:]
