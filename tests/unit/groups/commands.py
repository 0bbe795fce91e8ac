"""Commands that the tests of group shards share."""

from rivven.groups.commands import JoinGroup

JOIN = JoinGroup(
    group_id="waits",
    member_id="",
    fresh_id="1",
    client_id="c",
    client_host="/h",
    session_timeout_ms=60_000,
    rebalance_timeout_ms=60_000,
    protocol_type="consumer",
    protocols=(("range", b""),),
    require_member_id=False,
)
