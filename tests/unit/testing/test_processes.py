"""How a test broker's sockets reach the launcher, whose part these tests play themselves."""

import os
import socket
from contextlib import suppress
from types import SimpleNamespace

import pytest

from rivven.testing import processes


@pytest.fixture
def launcher(monkeypatch):
    """The launcher's end of the socket for requests."""
    ours, theirs = socket.socketpair()
    monkeypatch.setattr(processes, "running_launcher", lambda log: SimpleNamespace(requests=ours))
    with ours, theirs:
        yield theirs


@pytest.fixture
def process(launcher, tmp_path):
    made = processes.BrokerProcess(tmp_path)
    yield made
    made.kill()


def is_open_at_the_other_end(connection):
    with suppress(BlockingIOError):
        return connection.recv(1, socket.MSG_DONTWAIT) != b""
    return True


def test_sent_sockets_stay_open_until_the_launcher_answers_or_ends(launcher, process):
    for descriptor in socket.recv_fds(launcher, 1, 2)[1]:
        os.close(descriptor)
    assert is_open_at_the_other_end(process.orders)
    launcher.close()
    process.start()
    assert process.ended()
    assert not is_open_at_the_other_end(process.orders)
