"""`rivven keys reencrypt --plain`: encrypts what every topic stored before encryption was turned on."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.keys.reencrypt_progress import wait_for_reencryption
from rivven_cli.output import report_done
from rivven_cli.session import CliSession
from rivven_client.admin import rest

if TYPE_CHECKING:
    from rivven_shared.admin_answers import TopicKeysInfo


def reencrypt_plain(session: CliSession, follow: bool, output: str) -> int:
    """Starts the re-encryptions. With `follow` it waits, and then checks that nothing plain is left."""
    names = [topic["topic"] for topic in rest.list_topic_keys(session.admin) if _has_plain(topic)]
    started = [rest.reencrypt(session.admin, name) for name in names]
    if started and not follow:
        lines = [
            f"{each['topic']}: {each['left_bytes']} bytes to rewrite, in the background" for each in started
        ]
        report_done(output, lines, {"items": started})
        return Exit.OK
    finished = [wait_for_reencryption(session, name, output) for name in names]
    lines = [f"{name}: everything is under the newest topic key" for name in names]
    topics = list(rest.list_topic_keys(session.admin))
    if unencrypted := [topic["topic"] for topic in topics if not topic["encrypted"]]:
        lines.append(f"left plain, because their encryption.enabled is false: {', '.join(unencrypted)}")
    # A problem, such as a node that is away, means that not every replica was counted.
    doubts = [
        f"{topic['topic']}: {topic['problem'] or 'it still has plain data'}"
        for topic in topics
        if _has_plain(topic) or (topic["encrypted"] and topic["problem"])
    ]
    if not doubts:
        lines.append("no encrypted topic has plain data")
    report_done(output, lines, {"items": finished, "unencrypted": unencrypted})
    if doubts:
        raise CommandFailed(
            f"plain data may be left in {len(doubts)} topics, such as {doubts[0]}",
            "see `rivven keys list --topics`, and repeat the command",
        )
    return Exit.OK


def _has_plain(topic: TopicKeysInfo) -> bool:
    return bool(topic["encrypted"] and (topic["plain_segments"] or topic["plain_objects"]))
