"""What a node needs to join a cluster, and what it says when it is refused."""

from __future__ import annotations

from rivven.peers.secret import new_secret


def secret_file(path):
    path.write_text(new_secret())
    return f"file:{path}"
