"""What `rivven topic delete` and `rivven topic restore` say about deleted topics."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import report_done, report_dry_run, warn
from rivven_cli.session import CliSession
from rivven_cli.times import time_text
from rivven_client.admin.deleted_topics import deleted_topics, restore_topic
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.profile import ProfileError

if TYPE_CHECKING:
    from rivven_shared.admin_answers import DeletedTopic, RestoredTopic


_UNITS = (("d", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", 1_000), ("ms", 1))


def soft_deleted_topics(session: CliSession, names: tuple[str, ...]) -> list[DeletedTopic] | None:
    """Returns the deleted topics of these names that can still be restored, oldest first.

    None if the Admin API does not provide the list.
    """
    try:
        return [row for row in deleted_topics(session.admin) if row["topic"] in names]
    except ClientFailed, ProfileError:
        return None


def how_to_undo(row: DeletedTopic) -> str:
    """Says how to restore a deleted topic.

    The command names the topic's id, so it stays right after a later topic of that name is deleted.
    """
    ms = row["until_ms"] - row["deleted_ms"]
    period = next(f"{ms // size} {unit}" for unit, size in _UNITS if not ms % size)
    until = f", until {time_text(row['until_ms'])}" if ms < 1000 * 365 * 86_400_000 else ""
    return f"{row['topic']} is kept for {period}{until}; to undo: {_restore_command(row['topic'], row['id'])}"


def _restore_command(name: str, topic_id: str, *options: str) -> str:
    words = (name, "--id", topic_id, *options)
    return " ".join(("rivven topic restore", *((*words[1:], "--", name) if name[0] == "-" else words)))


def restore(
    session: CliSession,
    name: str,
    new_name: str | None,
    topic_id: str | None,
    *,
    allow_new_readers: bool,
    dry_run: bool,
    output: str,
) -> None:
    rows = [] if topic_id else soft_deleted_topics(session, (name,)) or []
    if len(rows) > 1:
        warn(f"{len(rows)} deleted topics had the name {name}; without --id, the one deleted last is taken")
        for row in rows:
            warn(
                f"  --id {row['id']}  deleted {time_text(row['deleted_ms'])}, partitions: {row['partitions']}"
            )
    api = session.admin.dry_run() if dry_run else session.admin
    try:
        found = restore_topic(api, name, new_name, topic_id, allow_new_readers)
    except ClientFailed as failure:
        if failure.kind is not FailureKind.EXISTS:
            raise
        # The usual hint is to delete what is in the way, which would then be the one deleted last.
        command = _restore_command(
            name, topic_id or (rows[0]["id"] if len(rows) == 1 else "ID"), "--as", "NEW"
        )
        raise CommandFailed(failure.reason, f"Keep both with `{command}`.", Exit.EXISTS) from None
    _report(found, name + (f" as {new_name}" if new_name else ""), dry_run, output)


def _report(found: RestoredTopic, what: str, dry_run: bool, output: str) -> None:
    """Prints the result of restoring a topic: who gains access, which data rules lapse, and any refusal."""
    for each in found.get("gains", ()):
        warn(f"{'would gain' if dry_run else 'gains'} access: {each['principal']} ({each['gain']})")
    for rule in found.get("dropped_rules", ()):
        warn(f"the data rule {rule} {'would no longer apply' if dry_run else 'no longer applies'}")
    for warning in found.get("warnings", ()):
        warn(warning)
    if refusal := found.get("refusal"):
        if output != "table":
            report_done(output, "", {**found, "dry_run": True})
        raise CommandFailed(refusal, code=Exit.REFUSED)
    if dry_run:
        report_dry_run(output, f"restore {what}", found)
    else:
        report_done(output, f"restored {what}", found)
