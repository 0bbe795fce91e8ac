"""Tells a worker's operator that the worker's jobs are masked.

The broker alone refuses masked jobs: as a queue's share.jobs.masked says, and to a member with the client id
`UNMASKED_WORKER`. It decides at each read, so nothing here has to be quick to be safe. This module only asks
the broker about masks, in order to warn, and to tell such a refusal from a missing right.

The questions come from a thread of their own, so that a slow answer holds up no job.
An idle worker asks none.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable, Sequence

from rivven_client.admin.topics import topic_settings
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, NotAllowed, Refused
from rivven_client.jobs.group import MASKED
from rivven_client.profile import Profile

UNMASKED_WORKER = "rivven-unmasked"
"""The client id to which the broker gives an error instead of masked records."""

WAKE_S = 0.2
ASK_EVERY_S = 2.0
ANSWER_S = 5.0
UNANSWERED_S = 600.0
"""How long a worker does not ask a broker that has refused the question, as Kafka does."""
KEEP_CONNECTION_S = 30.0


_NOT_TOLD = "the broker does not tell of masks"
MASKS_RESOURCE = "rivven:masks:"
_REMEDIES = {
    "read": "{topic} is masked for this login: grant it unmask on the rule, or lift the mask",
    "write": "{topic} is masked on write: lift the mask; stored jobs keep their masks",
}

_now = time.monotonic
_log = logging.getLogger("rivven_client")


class MaskWatch:
    """Warns of the masks on one worker's topics. `warn` logs a lasting problem, and limits repetitions."""

    def __init__(
        self, profile: Profile, topics: Sequence[str], warn: Callable[[str, object], None], *, refuses: bool
    ) -> None:
        self._refuses = refuses
        """Whether the worker has refuse_masked, and so relies on the broker."""
        self._profile, self._topics, self._warn = profile, topics, warn
        self._connection: Connection | None = None
        self._asking = threading.Lock()
        self._asked_at = -math.inf
        self._masks = ""
        """The broker's last answer in words, or "" if no topic was masked."""
        self._refused_at = -math.inf
        """When the broker last refused to give jobs."""
        self._fetched = threading.Event()
        self._ended = threading.Event()

    def start(self) -> None:
        self._thread = threading.Thread(target=self._watch, name="rivven-worker", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Ends the thread, after a last question if jobs were fetched since the one before."""
        self._ended.set()
        self._thread.join(ASK_EVERY_S)

    def note_fetch(self) -> None:
        """Notes that the worker has got jobs."""
        self._fetched.set()

    def explains_refusal(self) -> bool:
        """Whether the worker should go on although the broker has refused it a topic. If so, it warns.

        The broker answers the question about masks only to a login that may read the topic. So after any
        answer, the refusal was because of a mask, though that may have been lifted since.
        """
        try:
            masks = self._describe_masks(ASK_EVERY_S if self._masks else 0)
        except NotAllowed, Refused:
            return False
        except ClientFailed as failure:
            self._warn("a topic is refused, and the broker does not say why", failure)
            return True
        self._refused_at = _now()
        if masks:
            self._warn("the worker gets no jobs, because they would be masked", masks)
        else:
            self._warn("a topic was refused", "a mask was just lifted, or has not reached every node")
        return True

    def _watch(self) -> None:
        try:
            pause_s = WAKE_S
            while not self._ended.wait(pause_s):
                pause_s = self._check() if self._fetched.is_set() else WAKE_S
                if _now() - self._asked_at > KEEP_CONNECTION_S:
                    self._disconnect()
            if self._fetched.is_set() and pause_s != UNANSWERED_S:
                self._check()
        finally:
            self._disconnect()

    def _check(self) -> float:
        """Warns if the jobs that were fetched are masked. Returns the seconds until the next check."""
        self._fetched.clear()
        try:
            masks = self._describe_masks(0)
        except (NotAllowed, Refused) as refusal:
            _log.info("the broker does not tell whether jobs are masked: %s", refusal)
            if self._refuses:
                self._warn("refuse_masked cannot refuse jobs that are masked on write", _NOT_TOLD)
            self._disconnect()
            return UNANSWERED_S
        except ClientFailed:  # The members warn of a broker that does not answer.
            self._fetched.set()
            return ASK_EVERY_S
        # A worker that is being refused has got its jobs before the mask came, or from another topic.
        if masks and _now() - self._refused_at > ANSWER_S:
            self._warn(f"jobs run on masked values, unless {MASKED}=refuse or refuse_masked is set", masks)
        return ASK_EVERY_S

    def _describe_masks(self, age_s: float) -> str:
        """Returns the topics' masks in words, from an answer of at most this age. Raises ClientFailed."""
        with self._asking:
            if _now() - self._asked_at >= age_s:
                if self._connection is None:
                    self._connection = Connection(self._profile, ANSWER_S, program="rivven-client")
                self._connection.refresh()
                found = []
                for topic in self._topics:
                    told = topic_settings(self._connection, MASKS_RESOURCE + topic)[1]
                    kinds = {told.get("masked"), "read" if told.get("masked.on.read") == "true" else None}
                    found += [text.format(topic=topic) for kind, text in _REMEDIES.items() if kind in kinds]
                self._masks, self._asked_at = "; ".join(found), _now()
            return self._masks

    def _disconnect(self) -> None:
        with self._asking:
            if self._connection is not None:
                self._connection.close()
                self._connection = None
