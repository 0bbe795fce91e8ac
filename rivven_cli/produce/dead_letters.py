"""Keeps `rivven produce --json` from sending dead letters again if masks would spoil the input.

A masked value in the input would pass for the real one, and a token of a token for another person's.

A transform's letter names its input in a header. A mask on the dead-letter topic drops that header, so a
line also counts as a letter by the topic from which `rivven consume` has read it.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property

from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.produce.key_partitions import ASK_S
from rivven_client.admin.http import AdminApi
from rivven_client.admin.own_rights import may_on_topic
from rivven_client.admin.rest import list_transforms
from rivven_client.admin.topics import topic_settings
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.jobs.mask_warnings import MASKS_RESOURCE
from rivven_shared.names import DEAD_LETTERS_PREFIX

_MASKED = ("rivven.masked", b"true")
_REPLAY = "keep the letters, and replay the input instead, by resetting the offsets of the transform's group"


class DeadLetterGuard:
    """Checks the lines that are written to one topic. It asks the broker about each topic once."""

    def __init__(self, connection: Connection, topic: str) -> None:
        self._connection, self._topic = connection, topic
        self._from_here = ("rivven.topic", topic.encode())
        self._maskings: dict[str, str | None] = {}

    def check(self, source: object, headers: Sequence[tuple[str, bytes | None]]) -> None:
        """Raises CommandFailed for a dead letter of the topic that is masked or would be.

        `source` is the line's field `topic`. Raises ClientFailed if the broker cannot be asked.
        """
        topic, has_header = self._topic, self._from_here in headers
        letters = source if isinstance(source, str) and source != topic else ""
        if not has_header and not (letters and self._takes_letters(letters)):
            return
        if _MASKED in headers:
            raise _refusal("its transform ran under a mask, so it has masked values")
        if self._masking(topic) == "write":
            raise _refusal(f"the mask on write of {topic} would mask it a second time")
        if letters and self._masking(letters) in ("read", "write"):
            raise _refusal(f"{letters} is masked for you, so it may have masked values")
        if has_header and self._masking(topic) is None:
            hint = f"that needs Read on {topic}, or else {_REPLAY}"
            raise _refusal(f"it is unknown whether {topic} would mask it a second time", hint)

    def _takes_letters(self, name: str) -> bool:
        return name == DEAD_LETTERS_PREFIX + self._topic or name in self._topics_of_transforms

    @cached_property
    def _topics_of_transforms(self) -> set[str | None]:
        """The dead-letter topics of the transforms that read the topic, as far as the user may see them."""
        try:
            api = AdminApi.of(self._connection, min(ASK_S, self._connection.timeout_s))
            return {each["dead_letter"] for each in list_transforms(api) if each["input"] == self._topic}
        except ClientFailed:
            return set()

    def _masking(self, topic: str) -> str | None:
        """Returns `write`, `read` or `never`, or None if the topic is missing or the user may not read it."""
        if topic not in self._maskings:
            self._maskings[topic] = self._ask_for_masking(topic)
        return self._maskings[topic]

    def _ask_for_masking(self, topic: str) -> str | None:
        try:
            if not may_on_topic(self._connection, topic, "READ"):
                return None
        except ClientFailed as failure:
            if failure.kind in (FailureKind.DENIED, FailureKind.NOT_FOUND, FailureKind.INVALID):
                return None
            raise
        try:
            return topic_settings(self._connection, MASKS_RESOURCE + topic)[1].get("masked", "never")
        except ClientFailed as failure:
            if failure.kind in (FailureKind.DENIED, FailureKind.NOT_FOUND, FailureKind.INVALID):
                return "never"  # Apache Kafka has no masks, and refuses the question.
            raise


def _refusal(why: str, hint: str = _REPLAY) -> CommandFailed:
    return CommandFailed(f"this dead letter is not sent again: {why}", hint, Exit.REFUSED)
