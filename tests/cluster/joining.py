"""What a node needs to join a cluster, and what it says when it is refused."""

from __future__ import annotations

from rivven.core.start_failures import ExitCode
from rivven.peers.secret import new_secret


def secret_file(path):
    path.write_text(new_secret())
    return f"file:{path}"


def refusal(node):
    """What a node says when the cluster does not take it."""
    before = len(node.logged())
    node.spawn()
    assert node.wait(60) == ExitCode.CLUSTER, node.tail()
    return node.logged()[before:]
