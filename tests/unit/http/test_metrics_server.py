"""The metrics listener over a real socket: routes, methods, and that it ends when told."""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
import subprocess
import sys
from collections.abc import AsyncIterator

import pytest
from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse_openmetrics
from prometheus_client.parser import text_string_to_metric_families as parse_text

from rivven.config.value_types import Address
from rivven.http.metrics_server import CONNECTIONS_MAX, MetricsServer
from rivven.telemetry import Metrics
from tests.unit.waiting import until


class Broker:
    """What the server asks: health facts and readiness."""

    def __init__(self) -> None:
        self.healthy = True
        self.ready = False

    def health(self) -> dict[str, object]:
        return {"healthy": self.healthy, "partitions_offline": 0}


@pytest.fixture
async def served() -> AsyncIterator[tuple[Broker, Metrics, Address]]:
    broker, metrics = Broker(), Metrics({0: "Produce"})
    server = MetricsServer("127.0.0.1:0", metrics, broker.health, lambda: broker.ready)
    address = await server.start()
    yield broker, metrics, address
    await asyncio.wait_for(server.stop(), 5)
    with pytest.raises(OSError, match=r"refused|Connect call failed"):
        await asyncio.open_connection(*address)


async def ask(
    address: Address, path: str, method: str = "GET", *headers: str
) -> tuple[int, dict[str, str], bytes]:
    reader, writer = await asyncio.open_connection(*address)
    lines = [f"{method} {path} HTTP/1.1", "host: x", "connection: close", *headers, "", ""]
    writer.write("\r\n".join(lines).encode())
    answer = await asyncio.wait_for(reader.read(), 5)
    writer.close()
    await writer.wait_closed()
    head, _, body = answer.partition(b"\r\n\r\n")
    lines = head.decode().split("\r\n")
    headers = dict(line.lower().split(": ", 1) for line in lines[1:])
    return int(lines[0].split()[1]), headers, body


async def test_metrics_server_serves_metrics_health_and_readiness(
    served: tuple[Broker, Metrics, Address],
) -> None:
    broker, metrics, address = served
    assert address.port != 0
    metrics.answered(0, 0.0004)
    status, headers, body = await ask(address, "/metrics")
    assert status == 200
    assert headers["content-type"] == "text/plain; version=0.0.4; charset=utf-8"
    text = body.decode()
    assert 'rivven_request_seconds_bucket{api="Produce",le="0.0005"} 1.0' in text
    assert 'rivven_request_seconds_bucket{api="Produce",le="+Inf"} 1.0' in text
    assert "rivven_received_bytes_total 0.0" in text
    assert "process_resident_memory_bytes" in text

    assert (await ask(address, "/healthz"))[0] == 200
    broker.healthy = False
    status, _, body = await ask(address, "/healthz")
    assert status == 503
    assert json.loads(body) == {"healthy": False, "partitions_offline": 0}

    assert (await ask(address, "/readyz"))[0] == 503
    broker.ready = True
    status, _, body = await ask(address, "/readyz")
    assert (status, json.loads(body)) == (200, {"ready": True})


TEXT, OPENMETRICS = "text/plain", "application/openmetrics-text"


@pytest.mark.parametrize(
    ("accept", "expected"),
    [
        ("", TEXT),
        ("*/*", TEXT),
        ("text/html, */*;q=0.8", TEXT),
        ("application/*", TEXT),
        ("text/plain;version=1.0.0", TEXT),
        (OPENMETRICS, OPENMETRICS),
        ("Application/OpenMetrics-Text; Version=1.0.0; charset=utf-8", OPENMETRICS),
        (f'{OPENMETRICS};version="1.0.0";q=0.5,text/plain;version=0.0.4;q=0.4', OPENMETRICS),
        (f"{OPENMETRICS};q=0.3,text/plain;q=0.7", TEXT),
        (f"{OPENMETRICS};q=0,*/*;q=0.1", TEXT),
        (f"{OPENMETRICS};q=0.5,text/plain;version=0.0.4;q=0.2,*/*", OPENMETRICS),
        (f"{OPENMETRICS};version=0.0.1,text/plain;version=0.0.4;q=0.5,*/*;q=0.1", TEXT),
        (f"{OPENMETRICS};version=2.0.0", TEXT),
        (f"{OPENMETRICS};q=much", TEXT),
        (
            "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited;q=0.7,"
            f"{OPENMETRICS};version=1.0.0;escaping=allow-utf-8;q=0.6,{OPENMETRICS};version=0.0.1;q=0.5,"
            "text/plain;version=1.0.0;escaping=allow-utf-8;q=0.4,text/plain;version=0.0.4;q=0.3,*/*;q=0.2",
            OPENMETRICS,
        ),
    ],
)
async def test_metrics_are_text_unless_openmetrics_is_asked_for(
    served: tuple[Broker, Metrics, Address], accept: str, expected: str
) -> None:
    _, metrics, address = served
    metrics.answered(0, 0.0004)
    status, headers, body = await ask(address, "/metrics", "GET", *([f"Accept: {accept}"] if accept else []))
    version, parse = {TEXT: ("0.0.4", parse_text), OPENMETRICS: ("1.0.0", parse_openmetrics)}[expected]
    assert (status, headers["content-type"]) == (200, f"{expected}; version={version}; charset=utf-8")
    assert "rivven_request_seconds" in {family.name for family in parse(body.decode())}


async def test_metrics_server_refuses_other_paths_and_methods(
    served: tuple[Broker, Metrics, Address],
) -> None:
    _, _, address = served
    assert (await ask(address, "/"))[0] == 404
    status, headers, _ = await ask(address, "/metrics", "POST")
    assert (status, headers["allow"]) == (405, "get, head")
    status, headers, body = await ask(address, "/healthz", "HEAD")
    assert (status, body) == (200, b"")
    assert int(headers["content-length"]) > 0


async def test_metrics_server_raises_os_error_for_a_taken_port(
    served: tuple[Broker, Metrics, Address],
) -> None:
    _, _, address = served
    other = MetricsServer(str(address), Metrics(), dict, lambda: True)
    with pytest.raises(OSError, match="in use"):
        await other.start()
    await other.stop()


async def test_metrics_server_knows_its_address_before_serving() -> None:
    server = MetricsServer("127.0.0.1:0", Metrics(), dict, lambda: True)
    address = server.bind()
    assert address.port != 0
    assert await server.start() == address
    assert (await ask(address, "/readyz"))[0] == 200
    await server.stop()


async def test_open_connection_does_not_delay_the_metrics_servers_shutdown() -> None:
    server = MetricsServer("127.0.0.1:0", Metrics(), dict, lambda: True)
    address = await server.start()
    _reader, writer = await asyncio.open_connection(*address)
    writer.write(b"GET /healthz HTTP/1.1\r\n")
    await writer.drain()
    await asyncio.wait_for(server.stop(), 5)
    writer.close()


async def test_silent_metrics_connections_neither_accumulate_nor_lock_others_out(
    served: tuple[Broker, Metrics, Address],
) -> None:
    """Each would hold one of the broker's descriptors for as long as it likes."""
    _, _, address = served
    kept_reader, kept_writer = await asyncio.open_connection(*address)
    await asyncio.sleep(0.1)  # it is the oldest
    held = [await asyncio.open_connection(*address) for _ in range(CONNECTIONS_MAX - 1)]
    assert (await ask(address, "/healthz"))[0] == 200
    with contextlib.suppress(ConnectionError):
        assert await asyncio.wait_for(kept_reader.read(1), 5) == b"", "the oldest one made room"
    more = [await asyncio.open_connection(*address) for _ in range(8)]
    for reader, _ in held[:7]:
        with contextlib.suppress(ConnectionError):
            assert await asyncio.wait_for(reader.read(1), 5) == b""
    assert not any(reader.at_eof() for reader, _ in held[8:] + more)
    assert (await ask(address, "/metrics"))[0] == 200
    for _, writer in [(kept_reader, kept_writer), *held, *more]:
        writer.close()


@pytest.mark.medium
def test_metrics_library_is_imported_only_at_the_first_scrape():
    program = """
import asyncio, sys, urllib.request
from rivven.http.metrics_server import MetricsServer
from rivven.telemetry import Metrics

async def main():
    address = await MetricsServer("127.0.0.1:0", Metrics(), dict, lambda: True).start()
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for path in ("readyz", "metrics"):
        answer = await asyncio.to_thread(direct.open, f"http://{address}/{path}")
        print(answer.status, "prometheus_client" in sys.modules)

asyncio.run(main())
"""
    said = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert said.splitlines() == ["200 False", "200 True"]


async def test_scraper_that_does_not_read_gives_its_place_to_a_probe(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rivven.http.metrics_server.CONNECTIONS_MAX", 1)
    monkeypatch.setattr("rivven.http.connection.SAMPLE_INTERVAL_S", 0.01)
    monkeypatch.setattr("rivven.http.connection.UNREAD_SECONDS_MAX", 3600)
    more_than_a_socket_holds = {"healthy": True, "filler": "x" * (16 << 20)}
    server = MetricsServer("127.0.0.1:0", Metrics({}), lambda: more_than_a_socket_holds, lambda: True)
    address = await server.start()

    async def probe_is_answered() -> bool:
        with contextlib.suppress(OSError, IndexError):
            return (await ask(address, "/livez"))[0] == 200
        return False

    try:
        with socket.create_connection(address) as scraper:
            scraper.sendall(b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n")
            await asyncio.to_thread(scraper.recv, 1)
            assert not await probe_is_answered()

            monkeypatch.setattr("rivven.http.connection.UNREAD_SECONDS_MAX", 0.05)
            await until(lambda: any(connection.is_stalled() for connection in server._connections))
            # A delayed acknowledgement can still count as progress, and must not end the stall.
            monkeypatch.setattr("rivven.http.connection.UNREAD_SECONDS_MAX", -1)
            assert await probe_is_answered()
    finally:
        await server.stop()
