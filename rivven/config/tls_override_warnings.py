"""Finds the demands of `server.tls` that another `tls` section, or `tls_ends_at_proxy`, drops silently. Pure.

The section of a listener or of `admin` replaces the whole of `server.tls`, so a key that it leaves out has
its default. Inheriting the key instead would lock out the clients of existing files, so this only warns.
A key that the section writes out is its author's decision, and gets no warning.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from rivven.config.models import Config
from rivven.config.tls import TlsConfig


class _DroppedDemand(NamedTuple):
    """A key that is stricter in `server.tls` than in the section that replaces it."""

    key: str
    effect: str
    default: str
    """The value that applies instead, as YAML."""


def replaced_tls_warnings(config: Config) -> Iterator[str]:
    """Yields a warning for each demand of `server.tls` that a listener or the Admin API drops silently."""
    shared = config.server.tls
    if shared is None:
        return
    for where, own in _overriding_sections(config).items():
        for dropped in _dropped_requirements(shared, own):
            if dropped.key not in own.model_fields_set:
                yield (
                    f"{where}: replaces all of server.tls, so server.tls.{dropped.key} does not apply here, "
                    f"and {dropped.effect}; repeat the setting in this section, "
                    f"or write `{dropped.key}: {dropped.default}` there if that is intended"
                )
    if shared.client_auth == "required":
        for where in _ports_behind_proxies(config):
            yield (
                f"{where}: server.tls.client_auth does not apply here, so the broker asks these clients for"
                " no certificate; let the proxy demand one, or move the demand from server.tls to the"
                " `tls` sections of the other ports"
            )


def _ports_behind_proxies(config: Config) -> Iterator[str]:
    """Yields the keys of the ports whose TLS ends at a proxy."""
    for index, listener in enumerate(config.listeners):
        if listener.tls_ends_at_proxy:
            yield f"listeners[{index}].tls_ends_at_proxy ({listener.name})"
    if config.takes_http_logins and config.admin is not None and config.admin.tls_ends_at_proxy:
        yield "admin.tls_ends_at_proxy"


def _overriding_sections(config: Config) -> dict[str, TlsConfig]:
    """Returns the sections that are used in place of `server.tls`, by their keys."""
    sections = {
        f"listeners[{index}].tls ({listener.name})": listener.tls
        for index, listener in enumerate(config.listeners)
        if listener.tls is not None
    }
    if config.takes_http_logins and config.admin is not None and config.admin.tls is not None:
        sections["admin.tls"] = config.admin.tls
    return sections


def _dropped_requirements(shared: TlsConfig, own: TlsConfig) -> Iterator[_DroppedDemand]:
    # `optional` keeps nobody out, and `crl_expired` is strict by default, so neither can be dropped.
    if shared.client_auth == "required" and own.client_auth == "none":
        yield _DroppedDemand("client_auth", "clients need no certificate", "none")
    if shared.crl_path is not None and own.crl_path is None and own.client_auth != "none":
        yield _DroppedDemand("crl_path", "the certificates on that list are accepted", "null")
    if own.min_version == "1.2":
        if shared.min_version == "1.3":
            yield _DroppedDemand("min_version", "TLS 1.2 is accepted", "'1.2'")
        if shared.ciphers and not own.ciphers:
            yield _DroppedDemand("ciphers", "all default ciphers are offered", "[]")
