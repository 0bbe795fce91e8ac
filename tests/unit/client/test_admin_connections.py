"""The Admin API's client keeps connections, and repeats only what is safe to repeat."""

import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest

from rivven_client import OutcomeUnknown, Unavailable
from rivven_client.admin import connection_pools, http, transport
from rivven_client.sync import Admin, Cache
from tests.shipped.waiting import until


class Scripted(BaseHTTPRequestHandler):
    """Follows its server's `script`, and then answers with the request's path."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        self.server.sockets.append(self.connection)
        with suppress(OSError):
            super().handle()

    def answer(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.methods.append(self.command)
        step = self.server.script.pop(0) if self.server.script else 200
        if step == "hang":
            self.rfile.read()
        if isinstance(step, bytes):
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 99999\r\n" + step)
            while self.wfile.write(b" "):
                time.sleep(0.02)
        if step in ("hang", "cut"):
            self.close_connection = True
            return
        body = b"" if step == 204 else f'"{self.path}"'.encode()
        self.send_response_only(step)
        self.send_header("Retry-After", "30")
        self.send_header("X-Request-Id", "1")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = answer


@pytest.fixture
def node():
    def start(*script):
        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Scripted))
        server.script, server.methods, server.sockets = list(script), [], []
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        stack.callback(server.shutdown)
        return server

    with ExitStack() as stack:
        yield start


@pytest.fixture(autouse=True)
def _no_idle_limit(monkeypatch):
    monkeypatch.setattr(transport, "CHANGE_IDLE_S", 600)


def login(*nodes):
    urls = ",".join(f"http://127.0.0.1:{each.server_port}" for each in nodes)
    return {"servers": f"127.0.0.1:{nodes[0].server_port}", "admin_url": urls}


def test_cache_keeps_one_connection_until_it_is_closed(node):
    server = node(204, 200, 204)
    with Cache("c", **login(server)) as cache:
        for _ in range(3):
            cache.put("k", b"v")
            cache.get("k")
    (only,) = server.sockets
    until(lambda: only.fileno() == -1)


def test_threads_that_share_an_admin_get_their_own_answers(node):
    server, paths = node(), [f"/{number}" for number in range(60)]
    with Admin(**login(server)) as admin, ThreadPoolExecutor(4) as threads:
        assert admin.registry.get("/first") == "/first"
        assert list(threads.map(lambda path: admin.api.get(path), paths)) == paths
    assert len(server.sockets) <= 4


@pytest.mark.parametrize("reason", ["closed", "idle", "forked"])
def test_change_takes_a_new_connection_if_the_kept_one_is_unsafe(node, monkeypatch, reason):
    server = node()
    with Cache("c", **login(server)) as cache:
        cache.get("k")
        if reason == "closed":
            server.sockets[0].shutdown(socket.SHUT_RDWR)
        elif reason == "idle":
            monkeypatch.setattr(transport, "CHANGE_IDLE_S", 0)
        else:
            monkeypatch.setattr(connection_pools, "os", SimpleNamespace(getpid=lambda: -1))
        cache.put("k", b"v")
    assert (server.methods, len(server.sockets)) == (["GET", "PUT"], 2)


def test_read_is_repeated_if_a_kept_connection_is_cut(node):
    with Admin(**login(node(200, "cut"))) as admin:
        assert [admin.api.get("/a"), admin.api.get("/b")] == ["/a", "/b"]


@pytest.mark.parametrize("fault", [502, 503, 504, "cut", pytest.param("hang", marks=pytest.mark.slow)])
def test_read_goes_to_the_next_node_and_later_calls_begin_there(node, fault):
    first, second = node(fault), node()
    with Cache("c", timeout_s=6, **login(first, second)) as cache:
        cache.get("k")
        cache.put("k", b"v")
    assert (first.methods, second.methods) == (["GET"], ["GET", "PUT"])


@pytest.mark.parametrize("fault", [502, 503, 504, "cut"])
def test_change_that_may_have_arrived_is_not_repeated(node, fault):
    first, second = node(200, fault), node()
    with Cache("c", **login(first, second)) as cache:
        cache.get("k")
        with pytest.raises(OutcomeUnknown):
            cache.put("k", b"v")
        cache.get("k")
    assert (first.methods, second.methods) == (["GET", "PUT"], ["GET"])


def test_status_429_is_waited_out_only_within_the_timeout(node, monkeypatch):
    pauses = []
    monkeypatch.setattr(http, "time", SimpleNamespace(monotonic=time.monotonic, sleep=pauses.append))
    server = node(429, 429)
    with Cache("c", timeout_s=20, **login(server)) as cache, pytest.raises(Unavailable) as caught:
        cache.put("k", b"v")
    assert (caught.value.code, pauses) == ("HTTP_429", [])
    with Cache("c", timeout_s=90, **login(server)) as cache:
        cache.put("k", b"v")
    assert (list(map(int, pauses)), server.methods) == ([30], 3 * ["PUT"])


@pytest.mark.medium
@pytest.mark.parametrize("beginning", [b"Server:", b"\r\n", b"Connection: close\r\n\r\n"])
def test_response_that_drips_ends_at_the_timeout(node, beginning):
    with Cache("c", timeout_s=0.2, **login(node(beginning))) as cache, pytest.raises(Unavailable) as caught:
        cache.get("k")
    assert caught.value.kind.name == "TIMEOUT"


@pytest.mark.parametrize(
    ("blocks", "elapsed_s", "wait_s"), [(0, 59, 1), (8, 10, 50), (2, 61, 1), (8, 61, transport.STALL_S)]
)
def test_response_that_stalls_gets_only_the_time_that_is_left(monkeypatch, blocks, elapsed_s, wait_s):
    clock = SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(transport, "time", clock)
    near, far = socket.socketpair()
    near.settimeout(60)
    with near, far, transport._DeadlineReader(near) as reader:
        for _ in range(blocks):
            far.sendall(bytes(transport.BLOCK_BYTES))
            reader.read(transport.BLOCK_BYTES)
        clock.monotonic = lambda: elapsed_s
        far.sendall(b" ")
        reader.read(1)
        assert near.gettimeout() == wait_s
