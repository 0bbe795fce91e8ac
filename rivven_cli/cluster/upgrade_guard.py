"""Decides which objections to a restart still hold if the configuration is about to be replaced.

Helm's guard runs before the new configuration arrives. So the nodes judge a file that no start will read, and
may object to the very mistake that the upgrade corrects. Only what the running broker alone has must stop it.

| the objection                          | stops the upgrade                                        |
|----------------------------------------|----------------------------------------------------------|
| says `may_lose`                        | if that is true                                          |
| comes from 0.7.0, which does not say   | unless a changed or invalid file explains it             |
| is that the check lacks memory         | no, or the limit could never be raised                   |
| is that the node gives no other result | yes                                                      |

In the second and third case the keys may not have been tried. The running brokers are then asked whether
their KEKs still open.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from rivven_cli.session import CliSession
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed

if TYPE_CHECKING:
    from rivven_shared.admin_answers import NodeRestart, RestartReason

GUARD_SECONDS: Final = 200.0
"""How long the guard waits for verdicts. Helm waits 300 s for it, and its pod must start first."""

_NO_ROOM: Final = ("the memory limit leaves", "no process can be started")
_LOST_STATES: Final = ("missing", "destroyed", "disabled", "pending-destruction")
_NO_ENCRYPTION: Final = "HTTP_501"

# How the hints of 0.7.0 begin.
_INVALID_FILE: Final = ("correct the configuration;", "correct the users file", "correct the roles file")
_EXPLAINED_ONLY_BY: Final = {
    "check the files this listener names": ("tls", "listeners"),
    "check the certificate file": ("cluster.tls",),
    "rivven cluster secret makes one": ("cluster.secret", "cluster.accepted_secret"),
    "put the secret back": ("cluster.secret", "cluster.accepted_secret"),
    "check the path and the disk": ("data_dir",),
    "give the directory to the user": ("data_dir",),
}
"""Certificates, secrets and data that are lost, unless one of these keys has changed."""
_KEYS_DATA_OR_NO_RESULT: Final = (
    "the running broker may hold the only copy",
    "wait until it answers",
    "put it back",
    "put that key back",
    "put the data directory back",
    "restore ",
    "remove the file",
    "mount it",
    "check that the volume is mounted",
    "save the metadata",
    "the other nodes know this node",
    "see that the machine has time",
)


def nodes_that_may_lose(session: CliSession, objecting: list[NodeRestart]) -> list[int]:
    """Returns the ids of those objecting nodes whose restart may lose something.

    If the brokers cannot tell what is needed for that, it is all of them.
    """
    problems = [problem for node in objecting for problem in node["problems"]]
    has_old_nodes = any(problem.get("may_lose") is None for problem in problems)
    try:
        changes = _waiting_changes(session) if has_old_nodes else {}
        found = [node["id"] for node in objecting if _may_lose(node, changes.get(node["id"], ""))]
        keys_untried = has_old_nodes or any(map(_lacks_room, problems))
        if found or not keys_untried or _keks_open(session):
            return found
    except ClientFailed:
        pass
    return [node["id"] for node in objecting]


def _may_lose(node: NodeRestart, changes: str) -> bool:
    problems = [problem for problem in node["problems"] if not _lacks_room(problem)]
    if node["verdict"] == "checking" or (node["verdict"] == "unknown" and problems):
        return True
    return any(
        _old_node_may_lose(problem["hint"], changes)
        if problem.get("may_lose") is None
        else problem["may_lose"]
        for problem in problems
    )


def _lacks_room(problem: RestartReason) -> bool:
    return any(words in problem["reason"] for words in _NO_ROOM)


def _old_node_may_lose(hint: str, changes: str) -> bool:
    """`changes` names the keys in which the node's file differs from what it runs.

    They never include the key provider's settings, so a typo there cannot be told from a loss.
    """
    if hint.startswith(_INVALID_FILE):
        return False
    if not changes:
        return True
    for opening, keys in _EXPLAINED_ONLY_BY.items():
        if hint.startswith(opening):
            return not any(key in changes for key in keys)
    return hint.startswith(_KEYS_DATA_OR_NO_RESULT)


def _waiting_changes(session: CliSession) -> dict[int, str]:
    """By node: the sentence that names the changes which wait for its restart. Raises ClientFailed."""
    found = rest.config_check(session.admin)["problems"]
    return {node: each["problem"] for each in found if each["kind"] == "restart" for node in each["nodes"]}


def _keks_open(session: CliSession) -> bool:
    """Whether no KEK in use is known to be lost. Raises ClientFailed, also if a provider does not answer."""
    try:
        keks = rest.key_status(session.admin)["keys"]
    except ClientFailed as failure:
        if failure.code == _NO_ENCRYPTION:
            return True
        raise
    return not any(kek["state"] in _LOST_STATES for kek in keks if kek["topics"] or kek["wraps_metadata_key"])
