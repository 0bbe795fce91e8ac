"""A link between two network namespaces that delays every packet, also those of TCP's handshake.

The tests' servers listen on 127.0.0.1, and their certificates name it. So they keep that address in the far
namespace, and the near one sends the packets for their ports over the link instead of to its own loopback.
A thread carries the packets between two TUN devices, because not every kernel has netem.
"""

from __future__ import annotations

import fcntl
import os
import select
import socket
import struct
import threading
import time
from collections import Counter, deque
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.shipped.namespaces import ROUTER, private_network

DELAY_S = 0.020
"""In each direction."""

NEAR_ADDRESS = "10.1.0.1"
"""Where the far servers see their clients."""

_NEAR, _FAR = ROUTER, 1
_TUNSETIFF, _IFF_TUN, _IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
_SYN = 0x02


@contextmanager
def delayed_link():
    """The test's thread moves to the near end. Mark the test `no_fork`."""
    with private_network([_FAR]) as network, ExitStack() as stack:
        near = stack.enter_context(_device(network, _NEAR, NEAR_ADDRESS))
        far = stack.enter_context(_device(network, _FAR, "10.1.0.2"))
        # The table of local addresses normally comes first, and would keep all packets for 127.0.0.1.
        network.ip(_NEAR, "rule add priority 20 lookup local", "rule delete priority 0")
        network.ip(_NEAR, f"route add 127.0.0.1 dev delayed src {NEAR_ADDRESS} table 1")
        # No near client may get the number of a far server's port, or its answers would go astray.
        Path("/proc/sys/net/ipv4/ip_local_port_range").write_text("61000 65535")
        link, done = DelayedLink(network), threading.Event()
        carrier = threading.Thread(target=link.carry, args=(near, far, done))
        carrier.start()
        stack.callback(carrier.join)
        stack.callback(done.set)
        yield link


class DelayedLink:
    def __init__(self, network):
        self._network = network
        self.attempts = Counter()
        """For each far port, the packets that asked for a connection."""
        self.black_holes = set()
        """The far ports whose packets get lost."""

    def far_away(self):
        """What this thread starts or connects meanwhile is at the far end."""
        return self._network.inside(_FAR)

    def leads_to(self, *ports):
        rules = [f"rule add priority 10 iif lo ipproto 6 dport {port} lookup 1" for port in ports]
        self._network.ip(_NEAR, *rules)

    def carry(self, near, far, done):
        in_flight = deque()
        while not done.is_set():
            pause = max(0, in_flight[0][0] - time.monotonic()) if in_flight else 0.1
            for source in select.select([near, far], [], [], pause)[0]:
                packet = source.read(65_536)
                if source is far or self._lets_pass(packet):
                    in_flight.append((time.monotonic() + DELAY_S, near if source is far else far, packet))
            while in_flight and in_flight[0][0] <= time.monotonic():
                _, target, packet = in_flight.popleft()
                target.write(packet)

    def _lets_pass(self, packet):
        version, header_words = divmod(packet[0], 16)
        if version != 4 or packet[9] != socket.IPPROTO_TCP:
            return False
        port, flags = struct.unpack_from("!2xH9xB", packet, 4 * header_words)
        if flags & _SYN:
            self.attempts[port] += 1
        return port not in self.black_holes


@contextmanager
def _device(network, host, address):
    if not os.access("/dev/net/tun", os.W_OK):
        pytest.skip("a link with delay needs /dev/net/tun")
    with ExitStack() as stack:
        with network.inside(host):
            device = stack.enter_context(open("/dev/net/tun", "r+b", buffering=0))
            fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", b"delayed", _IFF_TUN | _IFF_NO_PI))
            settings = Path("/proc/sys/net/ipv4/conf")
            for name in ("route_localnet", "accept_local"):
                (settings / "delayed" / name).write_text("1")
            for scope in ("all", "delayed"):
                (settings / scope / "rp_filter").write_text("0")
        network.ip(host, f"address add {address}/24 dev delayed", "link set delayed up")
        yield device
