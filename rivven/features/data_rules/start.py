"""Gives the topic handles their rules on data. What enforces them is imported with the first topic's rule."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any

from rivven.cluster.metadata.service import MetadataService
from rivven.config.governance import PiiDetectionConfig
from rivven.rules.rule import DataRule, DetectPii, SeverityAction, TextPattern

if TYPE_CHECKING:
    from rivven.features.data_rules.enforcer import Enforcer
    from rivven.features.data_rules.topic_rules import TopicRules


def _detecting_rule(config: PiiDetectionConfig) -> DataRule:
    patterns = [
        TextPattern(each.name, each.regex or "", each.severity, each.check or "")
        for each in config.in_force()
    ]
    actions = [SeverityAction(each.type, each.severity) for each in config.actions]
    # No applied rule can have a colon in its name.
    return DataRule("config:pii_detection", ("*",), DetectPii(tuple(patterns), tuple(actions)))


class LiveDataRules:
    """The detection in this node's configuration covers every topic but the broker's own."""

    def __init__(
        self, metadata: MetadataService, detection: PiiDetectionConfig, make_enforcer: Callable[[], Enforcer]
    ) -> None:
        self._metadata = metadata
        self._make_enforcer = make_enforcer
        self._local_rules = (_detecting_rule(detection),) if detection.enabled else ()

    def of(self, topic: str) -> TopicRules | None:
        """The rules of a stored topic as they are now, or None if it has none."""
        image = self._metadata.image
        rules = image.rules_covering(topic)
        if self._local_rules and (found := image.topics.get(topic)) is not None and not found.internal:
            rules += self._local_rules
        return self.given(topic, rules) if rules else None

    def own(self, topic: str) -> tuple[DataRule, ...]:
        """The rules of a mirror, also of a future one, without those that it has inherited."""
        return (*self._metadata.image.own_rules_covering(topic), *self._local_rules)

    def tried(self, topic: str, rules: Sequence[DataRule]) -> TopicRules:
        """What would hold at this node if these were the topic's rules."""
        return self.given(topic, (*rules, *self._local_rules))

    def given(self, topic: str, rules: Sequence[DataRule]) -> TopicRules:
        """Any rules for a stored topic, in order to try them."""
        from rivven.features.data_rules.topic_rules import TopicRules

        return TopicRules(self.enforcer, topic, rules)

    def findings(self, prefix: str) -> list[dict[str, Any]]:
        """What detection has found lately in a namespace. Asking imports nothing where no rule has run."""
        return self.enforcer.reports.recent.of(prefix) if "enforcer" in vars(self) else []

    @cached_property
    def enforcer(self) -> Enforcer:
        return self._make_enforcer()
