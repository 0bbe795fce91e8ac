"""Says whether the profile's bootstrap servers still fit the cluster's nodes."""

from __future__ import annotations

import os
import shlex
from collections.abc import Collection, Iterator
from contextlib import suppress

from rivven_cli.current_addresses import NODES_NAMED
from rivven_cli.doctor.codes import PROFILE_OUTDATED
from rivven_cli.doctor.network import ServerAddress, parse_servers
from rivven_client.profile import Profile, ProfileError, profiles_path
from rivven_shared.findings import Finding


def outdated_profile_findings(
    profile: Profile, advertised: Collection[ServerAddress], reached: Collection[ServerAddress]
) -> Iterator[Finding]:
    """`reached` are the bootstrap servers that answer. One that no node advertises may be a load balancer."""
    own = parse_servers(profile.servers)
    gone = [str(server) for server in own if server not in advertised and server not in reached]
    if gone:
        text = f"no running node has the address {', '.join(gone)}"
    elif len(own) == 1 and own[0] in advertised and len(advertised) > 1:
        text = f"it names only one of {len(advertised)} nodes, so no client starts while that one is down"
    else:
        return
    refresh = f"rivven profile refresh {shlex.quote(profile.name)}"
    if not _is_stored(profile):
        remedy = f"set it to {','.join(map(str, sorted(advertised)[:NODES_NAMED]))}"
    elif str(own[0]) in gone and not profile.uses_tls:  # A plain refresh keeps that address.
        remedy = f"run `{refresh} --bootstrap-server HOST:PORT` with a running node's address"
    else:
        remedy = f"run `{refresh}`"
    if gone:
        remedy = f"unless that node is only down, {remedy}"
    yield PROFILE_OUTDATED.finding(text, subject="bootstrap.servers", remedy=remedy)


def _is_stored(profile: Profile) -> bool:
    from rivven_client.stored_profiles import stored_profiles

    with suppress(ProfileError):
        return any(each.name == profile.name for each in stored_profiles(profiles_path(os.environ)))
    return False
