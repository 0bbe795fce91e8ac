"""Checks the files of `cluster.tls` for `rivven tls verify-config`, with the code of a node's start."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from rivven.config.models import Config
from rivven.peers.certificates import read_certificates
from rivven.tls.config_verification import PROBLEM, TlsFinding, check_bundle, check_chain


def verify_node(config: Config, now: datetime, within: timedelta) -> Iterator[TlsFinding]:
    """Yields nothing without `cluster.tls`, because the certificates made from the secret never end."""
    if config.cluster is None or (tls := config.cluster.tls) is None:
        return
    authorities = list(check_bundle("cluster.tls.ca_path", tls.ca_path, now, within))
    try:
        read_certificates(tls, config.node.id, int(now.timestamp() * 1000))
    except ValueError as error:
        key, _, reason = str(error).partition(": ")
        if key != "cluster.tls.ca_path":  # The bundle has its own findings.
            path = tls.cert_path if key == "cluster.tls.cert_path" else tls.key_path
            yield TlsFinding(key, path, PROBLEM, reason.removeprefix(f"{path}: "))
    else:
        yield from check_chain("cluster.tls.cert_path", tls.cert_path, now, within)
    yield from authorities
