"""The garbage collector in a process that runs many tests."""

import gc
import sys


def freeze_heap():
    """No later collection searches the objects that exist now."""
    if sys.version_info < (3, 14):  # There Hypothesis would miss the frozen owner of its random source.
        gc.freeze()


def collect_garbage():
    """Run a full collection, and return what finalisers have raised, as texts."""
    raised, usual = [], sys.unraisablehook
    sys.unraisablehook = lambda failure: raised.append(repr(failure.exc_value))
    try:
        gc.collect()
    finally:
        sys.unraisablehook = usual
    return raised
