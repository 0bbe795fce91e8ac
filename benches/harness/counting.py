"""`rivven` as a program that counts the calls of its Python functions, on all threads.

Each connection to the socket `calls` in its directory gets the counts so far, as JSON. This file imports
nothing from `benches`, because it runs with the code of any commit.
"""

from __future__ import annotations

import json
import runpy
import socket
import sys
import threading
import time
from collections import Counter
from types import CodeType, FrameType

SOCKET = "calls"


def _count() -> None:
    # A code object computes its hash anew each time, which costs more than most calls.
    calls: Counter[int] = Counter()
    codes: dict[int, CodeType] = {}

    def heard(frame: FrameType, event: str, _: object) -> None:
        if event == "call":
            key = id(frame.f_code)
            codes[key] = frame.f_code
            calls[key] += 1

    def tell(server: socket.socket) -> None:
        while True:
            with server.accept()[0] as asking:
                named: Counter[str] = Counter()
                for key, count in dict(calls).items():
                    named[f"{codes[key].co_filename.rpartition('/')[2]}: {codes[key].co_qualname}"] += count
                asking.sendall(json.dumps(named).encode())

    # Time slices must not end sooner because counting is slow, or the host is. `float` is no Python call.
    time.perf_counter = float
    server = socket.create_server(SOCKET, family=socket.AF_UNIX)
    threading.Thread(target=tell, args=[server], daemon=True).start()
    threading.setprofile(heard)
    sys.setprofile(heard)


if __name__ == "__main__":
    if "--ready-file" in sys.argv:
        _count()
    runpy.run_module("rivven", run_name="__main__")
