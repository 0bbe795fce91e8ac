"""Hosts around a router, each in a network namespace, with links that a test can cut.

The test's thread moves into the router's namespace, and so do the threads and processes it starts.
The machine's own network is neither changed nor reachable. The namespaces have no names, so they end with
their last process. All this takes root on Linux; elsewhere the test is skipped and says so.
"""

from __future__ import annotations

import ctypes
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.shipped.command import LAUNCHER

_CLONE_NEWNET = 0x4000_0000
_CURRENT = "/proc/thread-self/ns/net"
ROUTER = 0


def address(host):
    return f"10.0.{host}.2"


@contextmanager
def private_network(hosts):
    """`hosts` are numbers from 1 to 255."""
    assert not LAUNCHER.enabled, "mark the test no_fork: the launcher lives in the machine's network"
    if sys.platform != "linux" or not shutil.which("ip"):
        pytest.skip("network namespaces need Linux and ip (Debian package iproute2)")
    with ExitStack() as stack:
        network = Network({host: stack.enter_context(_new_namespace()) for host in (ROUTER, *hosts)})
        with network.inside(ROUTER):
            Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
            for host in hosts:
                network.connect(host)
            yield network


class Network:
    def __init__(self, namespaces):
        self._namespaces = namespaces

    @contextmanager
    def inside(self, host):
        """What this thread starts meanwhile runs on that host."""
        with open(_CURRENT, "rb") as before:
            _call("setns", self._namespaces[host].fileno(), _CLONE_NEWNET)
            try:
                yield
            finally:
                _call("setns", before.fileno(), _CLONE_NEWNET)

    def entry(self, host):
        """The start of a command line that runs the rest on that host."""
        return ["nsenter", f"--net={self._path(host)}"]

    def _path(self, host):
        return f"/proc/{os.getpid()}/fd/{self._namespaces[host].fileno()}"

    def connect(self, host):
        namespace, gateway = self._path(host), f"10.0.{host}.1"
        self.ip(ROUTER, f"link add name host{host} type veth peer name uplink netns {namespace}")
        for place, device, own in ((ROUTER, f"host{host}", gateway), (host, "uplink", address(host))):
            self.ip(place, f"address add {own}/24 dev {device}", f"link set {device} up", "link set lo up")
        self.ip(host, f"route add default via {gateway}")

    @contextmanager
    def cut(self, pairs, port=None):
        """The router silently drops the packets from the first host of each pair to the second. With a port
        it drops only those to that port, so that connections which the second host makes still work."""
        only = f"ipproto 6 dport {port}" if port else ""
        rules = [f"iif host{source} to {address(target)} {only} blackhole" for source, target in pairs]
        self.ip(ROUTER, *(f"rule add {rule}" for rule in rules))
        try:
            yield
        finally:
            self.ip(ROUTER, *(f"rule delete {rule}" for rule in rules))

    def ip(self, host, *commands):
        with self.inside(host):
            subprocess.run(
                ["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True, timeout=60
            )


def _new_namespace():
    with open(_CURRENT, "rb") as before:
        try:
            _call("setns", before.fileno(), _CLONE_NEWNET)  # The way back must be open.
            _call("unshare", _CLONE_NEWNET)
        except OSError as error:
            pytest.skip(f"network namespaces are not allowed here: {error}")
        try:
            return open(_CURRENT, "rb")
        finally:
            _call("setns", before.fileno(), _CLONE_NEWNET)


def _call(function, *arguments):
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
