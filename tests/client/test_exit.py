"""A client that has never reached its broker, and was then closed, leaves no thread at the program's exit.

OpenSSL frees its state when the process exits, and a thread that is in a TLS handshake then crashes it.
"""

import socket
import subprocess
import sys

import pytest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists a process's threads in /proc"),
]

HEAD = """
import atexit, pathlib, sys, threading, time

def print_threads():
    time.sleep(0.25)  # A thread ends a moment after it has set its result.
    print(sorted(each.read_text().strip() for each in pathlib.Path("/proc/self/task").glob("*/comm"))[1:])

atexit.register(print_threads)  # It runs after the SDK's handlers.
from rivven_client import ClientFailed, sync
"""

ADMIN = """
with sync.Admin(servers=sys.argv[1], tls=True, timeout_s=5) as admin:
    try:
        admin.{call}
    except ClientFailed as failure:
        kept = failure
print(type(kept).__name__)
"""

READER = """
try:
    {read}
except ClientFailed as failure:
    kept = failure
print(type(kept).__name__)
"""
WORKER = "sync.Worker('orders', group='billing', handler=print, servers=sys.argv[1], tls=True).run()"
CONSUMER = "with sync.Consumer('orders', servers=sys.argv[1], tls=True) as consumer: next(consumer)"

PRODUCER = """
with sync.Producer(servers=sys.argv[1], tls=True, unreachable_after_s=0.5) as producer:
    try:
        producer.send("orders", b"x")
    except ClientFailed as failure:
        print(type(failure).__name__)
"""


@pytest.mark.parametrize(
    ("program", "listens"),
    [
        pytest.param(ADMIN.format(call="topics()"), False, id="admin whose metadata request fails"),
        pytest.param(ADMIN.format(call="topic('orders')"), False, id="admin whose other request fails"),
        pytest.param(READER.format(read=WORKER), False, id="worker"),
        pytest.param(READER.format(read=CONSUMER), False, id="consumer without a group"),
        pytest.param(ADMIN.format(call="topics()"), True, id="admin that probes a silent broker"),
        pytest.param(PRODUCER, False, id="producer that waits for a broker"),
    ],
)
def test_closed_client_leaves_no_thread_at_exit_after_an_outage(program, listens):
    with socket.socket() as broker:
        broker.bind(("127.0.0.1", 0))
        if listens:
            broker.listen()
        command = [sys.executable, "-c", HEAD + program, f"127.0.0.1:{broker.getsockname()[1]}"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert (done.returncode, done.stdout.splitlines()) == (0, ["Unavailable", "[]"]), done.stderr
