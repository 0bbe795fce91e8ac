"""The check of `rivven doctor` for a client's `group.id` and `transactional.id`.

Joining the group would start a rebalance, and taking the id would fence the producer that has it. So it sends
requests that need the same rights, from a member and a producer that do not exist.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import NamedTuple

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.protocol.exceptions import ProtocolError
from rivven_cli.doctor.codes import CLIENT_ID_DENIED, passed, skipped
from rivven_cli.error_hints import denial_hint
from rivven_cli.kafka_sockets import SocketDialler
from rivven_client.admin import rest
from rivven_client.admin.discovery import find_admin_url
from rivven_client.admin.http import AdminApi
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed
from rivven_shared.findings import Finding

_DENIED = (ErrorCode.GROUP_AUTHORIZATION_FAILED, ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)


class _IdUse(NamedTuple):
    check: str
    kind: str
    action: str
    words: str


_USES = {
    "group.id": _IdUse("group", "group", "consume", "join it"),
    "transactional.id": _IdUse("txn", "transactional-id", "produce", "write in its transactions"),
}


def id_findings(connection: Connection, ids: Mapping[str, str]) -> Iterator[Finding]:
    """Checks whether the user may use the `group.id` and `transactional.id` in `ids`, and yields each
    result.
    """
    for setting, name in ids.items():
        use, tried = _USES[setting], f"{setting}={name}"
        need = use.action, f"{use.kind}:{name}"
        if "${" in name:
            yield skipped(
                use.check, tried, "the value has a ${...} placeholder", "write the value into the file"
            )
            continue
        try:
            allowed = _may_use_id(connection, use, name)
        except OSError, ValueError, ProtocolError, ClientFailed:  # Such as with OAUTHBEARER.
            try:
                allowed = _is_allowed(connection, *need)
            except ClientFailed as failure:
                found = f"with this login, the check needs the Admin API: {failure.reason}"
                yield skipped(use.check, tried, found, "give --admin-url")
                continue
        if allowed:
            yield passed(use.check, tried, f"the user may {use.words}")
        else:
            cure = denial_hint(connection.profile, connection.timeout_s / 3, [need])
            cure = cure or (
                "the user's permissions allow it, so check the broker's log and the cluster's feature level"
            )
            denied = CLIENT_ID_DENIED.finding(f"the user may not {use.words}", subject=tried, remedy=cure)
            yield replace(denied, area=use.check)


def _may_use_id(connection: Connection, use: _IdUse, name: str) -> bool:
    """Whether the user may use this group or transactional id, as a harmless request for it shows.

    Any node checks authorization first, even if it is not the coordinator.
    """
    settings = connection.profile.settings
    dialler = SocketDialler(settings, settings.get("client.id", connection.program), connection.timeout_s)
    link = dialler.bootstrap()
    with link.socket:
        if use.kind == "group":
            beat = m.HeartbeatRequest(group_id=name, generation_id=-1, member_id="rivven-doctor")
            answer = link.call(ApiKey.HEARTBEAT, 2, beat)
        else:
            end = m.EndTxnRequest(transactional_id=name, producer_id=-1, producer_epoch=-1, committed=False)
            answer = link.call(ApiKey.END_TXN, 1, end)
    return answer.error_code not in _DENIED


def _is_allowed(connection: Connection, action: str, resource: str) -> bool:
    profile, timeout_s = connection.profile, connection.timeout_s
    api = AdminApi(
        replace(profile, admin_url=profile.admin_url or find_admin_url(profile, timeout_s)), timeout_s
    )
    return bool(rest.explain(api, query={"action": action, "resource": resource})["allowed"])
