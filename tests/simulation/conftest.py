import random
from types import SimpleNamespace

import pytest

from rivven.core import time_slices

READINGS_PER_SLICE = 10


@pytest.fixture(autouse=True)
def repeatable_time_slices():
    """Time slices go by the real clock, and each that ends reorders the tasks. So the machine's load would
    change a seed's history. Here that clock advances only when it is read, by the same steps in each run."""
    steps, seconds = random.Random(0), 0.0

    def perf_counter():
        nonlocal seconds
        seconds += steps.expovariate(READINGS_PER_SLICE / time_slices.TURN_SECONDS)
        return seconds

    with pytest.MonkeyPatch.context() as patch:  # Some tests undo the shared `monkeypatch` halfway.
        patch.setattr(time_slices, "time", SimpleNamespace(perf_counter=perf_counter))
        # It would outlive the simulation's loop, with the whole process's collections suspended.
        patch.setattr(time_slices._PatientCollector, "wait", lambda *_, is_new: None)
        yield
