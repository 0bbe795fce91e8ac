"""The garbage collector in a process that runs many tests."""

import gc
import sys
import warnings


def freeze_heap():
    """No later collection searches the objects that exist now."""
    gc.freeze()


def warn_of_garbage(file):
    """Run a full collection, and warn of each resource that the test file has not closed."""
    raised, usual = [], sys.unraisablehook
    sys.unraisablehook = lambda failure: raised.append(repr(failure.exc_value))
    try:
        gc.collect()
    finally:
        sys.unraisablehook = usual
    for problem in raised:
        with warnings.catch_warnings(action="always"):
            warnings.warn(f"{file} has left {problem}", ResourceWarning, stacklevel=1)
