"""The warnings about a valid configuration that both a start and `rivven config check` give. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from rivven.config.ineffective_settings import ineffective_setting_warnings
from rivven.config.models import Config
from rivven.config.proxy_address_warnings import refusing_address_warnings
from rivven.config.tls_override_warnings import replaced_tls_warnings


def start_warnings(config: Config) -> Iterator[str]:
    """Yields a line for each setting that probably does not do what its author meant."""
    if config.rehearsal:
        yield (
            f"{config.data_dir} is a rehearsal of a restore, and not the cluster: it runs alone on"
            " loopback, only reads the bucket, and starts no outgoing work. Later erasures do not reach it"
        )
    yield from replaced_tls_warnings(config)
    yield from refusing_address_warnings(config)
    yield from ineffective_setting_warnings(config)
