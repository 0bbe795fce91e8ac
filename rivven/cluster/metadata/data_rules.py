"""The family of rules on data: the newest revisions of all rules of the root, or of one namespace. Pure.

Rules change only as a whole. The node that takes a change has compiled it, so the machine checks only bounds.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import ClassVar

from msgspec import Struct, json

from rivven.cluster.metadata.family import Decided, EventCodec, Image, struct_codec
from rivven.cluster.metadata.nodes import DATA_RULES_LEVEL, Nodes
from rivven.cluster.metadata.topic_names import RESERVED_TOPICS
from rivven.errors import ErrorCode, InvalidRequest, RivvenError
from rivven.rules.rule import DataRule
from rivven.types import WILDCARD

DATA_RULES_MAX = 1_000
"""Rules of the root, or of all namespaces of one tenant together."""

REVISION_KIB_MAX = 512
"""All rules of one revision as JSON. One record of the journal holds them."""

REVISIONS_MAX = 20
"""The revisions that are kept, with the one in force."""


class RulesRevision(Struct, frozen=True, omit_defaults=True):
    """All rules as one change left them. `restores` is the revision that a rollback has copied."""

    number: int
    rules: tuple[DataRule, ...]
    principal: str
    at_ms: int
    restores: int = 0


class PutDataRules(Struct, frozen=True):
    """Command: replace all rules, if the revision in force is still `after`. Reply: the revision in force.

    Rules that are in force already make no new revision.
    """

    rules: tuple[DataRule, ...]
    principal: str
    after: int
    restores: int = 0


class TopicCover:
    """Finds the rules of a topic without walking all rules. A name that ends in a star is a prefix."""

    def __init__(self, rules: Sequence[DataRule]) -> None:
        self._rules = rules
        self._places: dict[str, list[int]] = {}
        for place, rule in enumerate(rules):
            for topic in rule.topics:
                self._places.setdefault(topic, []).append(place)
        self._lengths = {len(topic) - 1 for topic in self._places if topic.endswith(WILDCARD)}

    def of(self, topic: str) -> tuple[DataRule, ...]:
        names = (topic, *(topic[:length] + WILDCARD for length in self._lengths))
        places = {place for name in names for place in self._places.get(name, ())}
        return tuple(self._rules[place] for place in sorted(places))


class DataRules:
    codecs: ClassVar[tuple[EventCodec, ...]] = (struct_codec(RulesRevision, "data-rules", "number"),)
    commands: ClassVar[tuple[type, ...]] = (PutDataRules,)

    def __init__(self) -> None:
        self.version = 0
        self.revision = 0
        """The number of the revision in force, which is the same on all nodes. It is 0 before the first."""
        self.rules: tuple[DataRule, ...] = ()
        self.revisions: tuple[RulesRevision, ...] = ()
        """The oldest comes first."""
        self._cover: TopicCover | None = None

    def covering(self, topic: str) -> tuple[DataRule, ...]:
        """The rules of a topic, by its local name, in the order in which they were written."""
        if not self.rules or topic in RESERVED_TOPICS:
            return ()
        if self._cover is None:
            self._cover = TopicCover(self.rules)
        return self._cover.of(topic)

    def decide(self, command: PutDataRules, image: Image, now_ms: int) -> Decided:
        image.of(Nodes).require_level(DATA_RULES_LEVEL, "rules on data")
        if command.rules == self.rules:
            return (), self.revision
        if command.after != self.revision:
            raise self.conflict(command.after)
        check_size(command.rules)
        made = RulesRevision(self.revision + 1, command.rules, command.principal, now_ms, command.restores)
        return (made,), made.number

    def conflict(self, expected: int) -> RivvenError:
        """The refusal of a change that expects another revision to be in force."""
        by = f" by {self.revisions[-1].principal}" if self.revisions else ""
        return RivvenError(
            f"the rules are at revision {self.revision}{by}, not at {expected}; nothing was changed",
            ErrorCode.CONCURRENT_TRANSACTIONS,
        )

    def apply(self, event: RulesRevision, version: int) -> None:
        self.version, self.revision, self.rules, self._cover = version, event.number, event.rules, None
        self.revisions = (*self.revisions, event)[-REVISIONS_MAX:]

    def events(self) -> Iterator[RulesRevision]:
        return iter(self.revisions)

    def added_kib(self, event: RulesRevision) -> int:
        """How a new revision changes the size of all that are kept."""
        dropped = self.revisions[0].rules if len(self.revisions) == REVISIONS_MAX else ()
        return _kib(event.rules) - _kib(dropped)


def _kib(rules: Sequence[DataRule]) -> int:
    return -(-len(json.encode(rules)) // 1024) if rules else 0


def check_size(rules: Sequence[DataRule]) -> None:
    """Raises InvalidRequest for more than one revision can hold."""
    if len(rules) > DATA_RULES_MAX:
        raise InvalidRequest(f"there can be at most {DATA_RULES_MAX} rules")
    if _kib(rules) > REVISION_KIB_MAX:
        raise InvalidRequest(f"all rules together take at most {REVISION_KIB_MAX} KiB as JSON")
