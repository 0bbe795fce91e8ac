"""The job --rotate-secret: finds the step of the rotation from the secrets that the members have.

| the members have (the one in use first) | the folders make it | step      |
|-----------------------------------------|---------------------|-----------|
| old                                     | old, new            | 1, accept |
| old, new                                | new, old            | 2, use    |
| new, old                                | new                 | 3, drop   |

A step begins only once every member has proven the one before. While the members are in two neighbouring
rows, those that lag get that step's folders again. So any two nodes can always log in to each other.

The members do not say which of two secrets is the newer. So a new secret is drawn until its id begins with
the number after that of the old one. A rotation that was begun by hand lacks this mark, and is refused.

The end of a rotation looks like the time before one. It is the end while a folder of step 3 is left.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path

from rivven.peers.secret import Secret, new_secret
from rivven_cli.cluster.secrets import wait_for_secret_check
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.setup.deployment import Deployment
from rivven_cli.setup.job import Job, RotationStep
from rivven_cli.setup.job_folders import INSTALL_LINE, Folder, Outcome, earlier_jobs

PROOF_SECONDS = 30.0

_MARK_DIGITS = 3
"""A mark takes 4,096 draws on average, and 12 of the secret's 256 bits."""

_STEPS = ("accept the new secret", "use the new secret", "drop the former secret")

Secrets = Mapping[int, Sequence[str]]
"""The ids of each member's secrets, the one in use first."""


def rotate_secret(deployment: Deployment, out: Path) -> Outcome:
    """Raises CommandFailed and ClientFailed."""
    if not deployment.status["clustered"]:
        raise CommandFailed("a single node has no cluster secret to rotate", "", Exit.REFUSED)
    running = _running_secrets(deployment)
    states = {tuple(ids) for ids in running.values()}
    earlier = earlier_jobs(out, deployment.cluster_id)
    if len(states) == 1:
        [ids] = states
        _prove(deployment, ids)
        for job in earlier:
            if len(ids) == 1 and job.rotation is not None and job.rotation.after == list(ids):
                return Outcome([], _describe_end(job, ids[0], out))
    number, after = find_step(running)
    secret = None
    if number == 1:
        secret = _pending_secret(earlier, after[0]) or draw_successor(after[0])
        after = [after[0], Secret(secret).id]
    folders = []
    for member in deployment.members:
        if (before := list(running[member.id])) != after:
            step = RotationStep(before, after, secret)
            folders.append(
                Folder(member.id, Job(member.host, member.id, deployment.cluster_id, rotation=step))
            )
    then = "Then run this command again, for the next step."
    if number == len(_STEPS):
        then = f"That ends the rotation. Then delete the folders {out / 'node-N'}."
    lines = [
        f"This is step {number} of {len(_STEPS)}: the nodes {_STEPS[number - 1]}.",
        f"Next, {INSTALL_LINE}",
        then,
    ]
    return Outcome(folders, lines)


def find_step(running: Secrets) -> tuple[int, list[str]]:
    """Returns the step that is due, and the ids after it. For step 1, that is only the old secret's id."""
    states = {tuple(ids) for ids in running.values()}
    longest = max(states, key=len)
    in_use = {ids[0] for ids in states}
    accepts_successors = all(_follows(ids[1], ids[0]) for ids in states if ids[1:])
    if len(in_use) == 1 and accepts_successors and (len(states) > 1 or len(longest) == 1):
        return 1, [longest[0]]
    if len(longest) == 2:
        old, new = longest if _follows(longest[1], longest[0]) else reversed(longest)
        if _follows(new, old) and (old, new) in states and states <= {(old, new), (new, old)}:
            return 2, [new, old]
        if _follows(new, old) and states <= {(new, old), (new,)}:
            return 3, [new]
    found = "; ".join(f"node {node} has {', '.join(ids)}" for node, ids in running.items())
    hint = "finish it as it was begun: see docs/operate/cluster-runbooks.md"
    raise CommandFailed(
        f"a rotation is under way that this command has not begun: {found}", hint, Exit.REFUSED
    )


def _follows(new: str, old: str) -> bool:
    return (int(new[:_MARK_DIGITS], 16) - int(old[:_MARK_DIGITS], 16)) % (1 << 4 * _MARK_DIGITS) == 1


def draw_successor(old_id: str) -> str:
    while not _follows(Secret(secret := new_secret()).id, old_id):
        continue
    return secret


def _pending_secret(earlier: Sequence[Job], old_id: str) -> str | None:
    """The new secret of an earlier run. Without its folders another one is drawn, since no node uses it."""
    steps = [job.rotation for job in earlier if job.rotation]
    return next((step.new_secret for step in steps if step.new_secret and step.after[0] == old_id), None)


def _running_secrets(deployment: Deployment) -> Secrets:
    """Asks every member now. Each answer has its secrets, whichever one the question names."""
    nodes = wait_for_secret_check(deployment.session, {"uses": "0" * 16}, 0)["nodes"]
    if silent := [node for node in nodes if not node["secret_ids"]]:
        reasons = "; ".join(f"node {node['id']}: {', '.join(node['problems'])}" for node in silent)
        raise _not_proven(reasons)
    return {node["id"]: node["secret_ids"] or [] for node in nodes}


def _prove(deployment: Deployment, ids: Sequence[str]) -> None:
    query = dict(zip(("uses", "accepts"), ids, strict=False))
    found = wait_for_secret_check(deployment.session, query, PROOF_SECONDS)
    if not found["proven"]:
        raise _not_proven(
            "; ".join(f"node {node['id']}: {each}" for node in found["nodes"] for each in node["problems"])
        )


def _not_proven(reasons: str) -> CommandFailed:
    hint = "correct that, and run this again; no folder was written"
    return CommandFailed(f"the secrets of some members are not proven: {reasons}", hint, Exit.CLUSTER)


def _describe_end(last_step: Job, secret_id: str, out: Path) -> list[str]:
    """The folder may be a year old, so this must not read as a new rotation."""
    day = f"{datetime.fromtimestamp(last_step.written_ns / 1e9, UTC):%Y-%m-%d}"
    return [
        f"No new rotation has begun. To begin one, delete the folders {out / 'node-N'}, and run this again.",
        f"The rotation of {day} is complete: all members use {secret_id}, and accept no other secret.",
    ]
