"""Lets a simulation's short histories meet the coordinators' indexes of live records."""

import random
from contextlib import contextmanager

import pytest

from rivven.core import time_slices
from rivven.shards import index_writer, loader


@contextmanager
def frequent_indexes(seed):
    """Index after a few records, read in small parts, and end time slices by the seed, not the clock."""
    slices = random.Random(f"slices {seed}")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(index_writer, "INDEX_AFTER_MIN", 3)
        patch.setattr(loader, "FIRST_WINDOW", 2)
        patch.setattr(loader, "LOAD_BYTES", 1_000)
        patch.setattr(time_slices.TimeSlice, "over", lambda _: slices.random() < 0.1)
        # It would outlive the simulation's loop, with the whole process's collections suspended.
        patch.setattr(time_slices._PatientCollector, "wait", lambda *_, is_new: None)
        yield
