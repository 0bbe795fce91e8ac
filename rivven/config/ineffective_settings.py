"""Finds protective settings that are accepted, but have no effect. Pure.

Refusing or applying them would change the meaning of existing files, so this only warns. A section that
writes `enabled: false` is its author's decision, and gets no warning.
"""

from __future__ import annotations

from collections.abc import Iterator

from rivven.config.models import Config
from rivven.config.quotas import ipv4_form


def ineffective_setting_warnings(config: Config) -> Iterator[str]:
    """Yields a warning for each section that lacks its `enabled`, and each network that matches nobody."""
    yield from _missing_enabled_warnings(config)
    yield from _mapped_networks(config)


def _missing_enabled_warnings(config: Config) -> Iterator[str]:
    off_by_default = (
        ("security.ip_allowlist", config.security.ip_allowlist, "it keeps no address out"),
        ("data_governance.pii_detection", config.data_governance.pii_detection, "it scans no record"),
        ("storage.encryption", config.storage.encryption, "new data is not encrypted by default"),
    )
    for where, section, effect in off_by_default:
        # The chart sets `key_directory` for everybody, so that encryption can be turned on later.
        written = section.model_fields_set - {"key_directory"}
        if written and "enabled" not in written:
            yield (
                f"{where}: sets {', '.join(sorted(written))}, but is off without `enabled: true`,"
                f" so {effect}; add that, or write `enabled: false` if that is intended"
            )


def _mapped_networks(config: Config) -> Iterator[str]:
    lists = {"security.ip_allowlist.cidrs": config.security.ip_allowlist.cidrs}
    for index, listener in enumerate(config.listeners):
        lists[f"listeners[{index}].allowed_cidrs"] = listener.allowed_cidrs
    if config.admin is not None:
        lists["admin.allowed_cidrs"] = config.admin.allowed_cidrs
    for where, networks in lists.items():
        for network in networks:
            if (plain := ipv4_form(network)) is not None:
                yield f"{where}: {network} matches no client; write it as {plain}"
