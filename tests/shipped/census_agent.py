"""Runs inside a broker: turns its garbage collector off, and counts its objects at each SIGUSR2.

The first count sets aside what the start has made. Later ones keep the garbage that they find, so an object
that only the collector would free is counted for ever.
"""

import gc
import json
import os
import signal
from collections import Counter
from pathlib import Path

collect, freeze = gc.collect, gc.freeze


def names(objects):
    return Counter(type(each).__name__ for each in objects)


def count(*_):
    if not gc.get_debug():
        collect()
        freeze()
        gc.set_debug(gc.DEBUG_SAVEALL)
    collect()
    found = {"alive": names(gc.get_objects()), "garbage": names(gc.garbage)}
    Path("census.part").write_text(json.dumps(found))
    os.replace("census.part", "census.json")


gc.disable()
gc.enable = gc.freeze = gc.collect = lambda *_: 0
signal.signal(signal.SIGUSR2, count)
