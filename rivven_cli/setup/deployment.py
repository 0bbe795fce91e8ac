"""What the administrator's machine knows of a deployment: its profile, and what its nodes say."""

from __future__ import annotations

import os
import ssl
from collections.abc import Sequence
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import urlsplit

from rivven.config.value_types import Address, parse_address
from rivven_cli.cluster.status import fetch_status
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.session import CliSession
from rivven_client.profile import profiles_path
from rivven_client.stored_profiles import change_settings, stored_profiles

if TYPE_CHECKING:
    from rivven_shared.admin_answers import ClusterInfo, NodeInfo

_SERVERS, _ADMIN_URL = "bootstrap.servers", "admin.url"


class Member(NamedTuple):
    """The node of one machine. `client` is its address on the profile's listener."""

    id: int
    client: Address
    admin_url: str
    peer_address: str = ""
    is_up: bool = False
    rack: str | None = None

    @property
    def host(self) -> str:
        return self.client.host


class Deployment:
    """The nodes of a stored profile. Its properties raise ProfileError, ClientFailed and CommandFailed."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.session = CliSession({"--profile": name})
        self._profiles = profiles_path(os.environ)

    @property
    def has_profile(self) -> bool:
        return any(profile.name == self.name for profile in stored_profiles(self._profiles))

    @property
    def ca(self) -> Path:
        """The file of the CAs that the deployment's clients trust."""
        found = self.session.profile.settings.get("ssl.ca.location") or ssl.get_default_verify_paths().cafile
        if not found:
            raise CommandFailed(f"the profile {self.name} has no ssl.ca.location", "set it", Exit.CONFIG)
        return Path(found)

    @property
    def servers(self) -> list[Address]:
        try:
            return [parse_address(each.strip()) for each in self.session.profile.servers.split(",")]
        except ValueError as error:
            raise CommandFailed(f"the profile {self.name}: {error}", "", Exit.CONFIG) from None

    @cached_property
    def _answer(self) -> ClusterInfo:
        found = fetch_status(self.session)
        if found.get("rehearsal"):
            raise CommandFailed(f"the profile {self.name} leads to a rehearsal", "", Exit.REFUSED)
        return found

    @property
    def has_quorum(self) -> bool:
        return self._answer["quorum"]

    @property
    def status(self) -> ClusterInfo:
        if not self.has_quorum:  # The list of nodes may then be old.
            raise CommandFailed("the cluster has no quorum", "see `rivven cluster status`", Exit.CLUSTER)
        return self._answer

    @property
    def cluster_id(self) -> str:
        return self.status["cluster_id"]

    @cached_property
    def members(self) -> list[Member]:
        """One for each machine, by id. Further processes share the files of their machine's first one."""
        nodes = [node for node in self.status["nodes"] if node.get("beside") is None]
        known = set(map(str, self.servers))
        listeners = [name for node in nodes for name, address in node["clients"].items() if address in known]
        return sorted(self._member_of(node, listeners[:1]) for node in nodes)

    def _member_of(self, node: NodeInfo, listeners: Sequence[str]) -> Member:
        addresses = node["clients"]
        address = next((addresses[name] for name in (*listeners, *addresses) if name in addresses), None)
        if address is not None:
            client = parse_address(address)
        elif node.get("address"):  # It has not served yet.
            client = Address(parse_address(node["address"]).host, self.servers[0].port)
        else:  # The status of a single node names no address.
            client = self.servers[0]
        admin_url = (node.get("admin") or "").removesuffix("/") or self.admin_url_of(client.host)
        is_up = node["state"] == "up"
        return Member(node["id"], client, admin_url, node.get("address") or "", is_up, node.get("rack"))

    def admin_url_of(self, host: str) -> str:
        """Guesses a node's URL from the profile's first one."""
        port = urlsplit(self.session.profile.admin_url.split(",")[0].strip()).port or 443
        return f"https://{Address(host, port)}"

    def update_profile(self, members: Sequence[Member]) -> None:
        """Makes the profile name these nodes. A setting that names no node leads to a proxy, and stays."""
        [stored] = [each.settings for each in stored_profiles(self._profiles) if each.name == self.name]
        everybody, settings = [*self.members, *members], {}
        if {each.host for each in self.servers} & {each.host for each in everybody}:
            settings[_SERVERS] = ",".join(str(each.client) for each in members)
        urls = {url.strip().removesuffix("/") for url in self.session.profile.admin_url.split(",")}
        if urls & {each.admin_url for each in everybody}:
            settings[_ADMIN_URL] = ",".join(each.admin_url for each in members)
        if changes := {key: value for key, value in settings.items() if stored.get(key) != value}:
            change_settings(self._profiles, self.name, changes)

    def command(self, words: str) -> str:
        return f"rivven --profile {self.name} {words}"
