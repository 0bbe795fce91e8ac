"""A node frees its closed connections to other nodes without the garbage collector."""

import signal
import socket
import ssl
from contextlib import suppress

import pytest

from rivven.config.value_types import parse_address
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.shipped.census import (
    ENGINES_AND_LOOPS,
    TLS_STATE,
    take_census,
    wait_until_freed,
    without_collector,
)
from tests.shipped.cluster import ShippedCluster
from tests.shipped.pki import https_context

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

OF_A_CONNECTION = ("Answerer", "NonMemberConnection", "PeerCaller", "PeerLogin", "FramedSocket", *TLS_STATE)


def visit_as_a_stranger(address, ca):
    socket.create_connection(address).close()
    with socket.create_connection(address, 60) as sock, suppress(ConnectionError):
        sock.sendall(b"GET / HTTP/1.1\r\n\r\n")
        while sock.recv(1024):
            pass
    with socket.create_connection(address, 60) as sock, pytest.raises(ssl.SSLError):
        https_context(ca).wrap_socket(sock, server_hostname="localhost")


@pytest.mark.parametrize("setup", ENGINES_AND_LOOPS)
def test_connections_to_a_node_that_stops_dies_or_hangs_are_freed(tmp_path, setup):
    engine, loop = setup
    cluster = ShippedCluster(tmp_path / "cluster", 1)
    node = without_collector(cluster[1], loop)
    node.choose_tls_engine(engine)
    with cluster:
        assert node.logs(f"TLS between nodes runs on {engine}")
        take_census(node)
        visit_as_a_stranger(parse_address(cluster.sections[1]["listener"]["bind"]), node.pki.ca)
        wait_until_freed(node, OF_A_CONNECTION)

        other = cluster.add(2)

        def hang_and_die():
            downs = node.logged().count("node 2 is down")
            other.signal(signal.SIGSTOP)
            # A census stalls the node, and a node that stalls does not blame its peers for their silence.
            node.until(lambda: node.logged().count("node 2 is down") > downs)
            node.until(lambda: not take_census(node).alive["PeerCaller"])
            node.until(lambda: take_census(node).alive["PeerLogin"])  # It dials again, and gets no answer.
            other.kill()

        for leave in (other.stop, other.kill, hang_and_die):
            cluster.start(2)
            cluster.wait_whole()
            cluster.create_topic(replicas=[[1, 2], [2, 1]])
            visitor = Visitor(web_of(node))
            visitor.get("/topics")
            assert take_census(node).alive["FramedSocket"]
            leave()
            visitor.get("/topics")  # It asks the node that has gone.
            wait_until_freed(node, OF_A_CONNECTION, ["HttpConnection"])
