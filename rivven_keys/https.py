"""Connections to key services through `requests`, with the TLS settings of every other connection of ours."""

from __future__ import annotations

import os
import ssl
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import requests
import urllib3
from urllib3.connection import HTTPSConnection

from rivven_shared.keepalive import keep_alive
from rivven_shared.tls import client_context


class _Connection(HTTPSConnection):
    """Uses the broker's usual TLS settings for outgoing connections, with the current CA file."""

    def connect(self) -> None:
        self.ssl_context = client_context(self.ca_certs)
        super().connect()
        keep_alive(self.sock)  # The pool keeps the connection between requests, which may be hours apart.


class _Connections(urllib3.HTTPSConnectionPool):
    ConnectionCls = _Connection


class _Transport(requests.adapters.HTTPAdapter):
    def init_poolmanager(self, *arguments: Any, **named: Any) -> None:
        super().init_poolmanager(*arguments, **named)
        self.poolmanager.pool_classes_by_scheme = {
            "http": urllib3.HTTPConnectionPool,
            "https": _Connections,
        }


def https_session(url: str, ca_path: Path | None) -> requests.Session:
    """A session for the service at `url`. It trusts the authorities in `ca_path`, or else the system's."""
    session = requests.Session()
    session.trust_env = urlsplit(url).scheme == "https"  # No proxy may see what is sent without TLS.
    session.verify = str(ca_path) if ca_path is not None else _system_authorities()
    session.mount("https://", _Transport())
    return session


def network_problem(error: requests.RequestException) -> str:
    """Why a request got no answer. The error's own text is left out, because it may quote the request."""
    if isinstance(error, requests.exceptions.SSLError):
        return "its certificate is not trusted, or it does not speak TLS"
    if isinstance(error, requests.Timeout):
        return "no answer in time"
    return "cannot be reached" if isinstance(error, requests.ConnectionError) else type(error).__name__


def _system_authorities() -> str | bool:
    """The system's trusted authorities; the library would bring its own list."""
    paths = ssl.get_default_verify_paths()
    for path in (paths.cafile, paths.capath):
        if path is not None and os.path.exists(path):
            return path
    return True
