"""How the target cluster's own write-time data rules apply to a mirror (ADR 0029). Pure.

A mirror stores each batch unchanged and at its offsets, so it can neither mask a record nor leave one out. It
waits at the first batch that these data rules would change or refuse.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from rivven.cluster.metadata.data_rules import TopicCover
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.mirrors.bridges import Bridges
from rivven.protocol.namespaces import strip_namespace_prefix
from rivven.rules.rule import DataRule, DetectPii, MaskField

WAITS: Final = "waits at the first record that the rule would change or refuse"


def changes_records(rule: DataRule) -> bool:
    config = rule.config
    if isinstance(config, DetectPii):
        return any(action.type == "mask" for action in config.actions)
    return isinstance(config, MaskField) and config.when == "write"


def can_block_mirror(rule: DataRule) -> bool:
    """Whether a data rule can block a mirror. Masks on read and data rules that only warn cannot."""
    config = rule.config
    if isinstance(config, DetectPii):
        return any(action.type != "warn" for action in config.actions)
    return config.when == "write" if isinstance(config, MaskField) else config.action == "reject"


def checked_rules(own: Sequence[DataRule], inherited: Sequence[DataRule]) -> Iterator[DataRule]:
    """Yields the write-time data rules of `own`, in the form that a mirror's batches must pass unchanged.

    The source has applied a data rule that both sides have, but not to its older records. So it is checked
    again, except where its own output would fail the check: a token, a partial text, or a masked record under
    `Validate`.
    """
    theirs = [(rule.name, rule.config) for rule in inherited]
    masks = [rule.config for rule in inherited if changes_records(rule)]
    # A pattern with a placeholder derives its output from the value, so masking twice may differ.
    varying = any(
        "{" in text for mask in masks if isinstance(mask, MaskField) for text in mask.mask_patterns.values()
    )
    for rule in own:
        config = rule.config
        if isinstance(config, MaskField) and config.when == "read":
            continue
        # A rule that the source lacks is checked in full. So is any detection of personal data.
        if (rule.name, config) not in theirs or isinstance(config, DetectPii):
            yield rule
        elif isinstance(config, MaskField):
            if not varying:
                yield replace(rule, config=replace(config, key="clear"))
        elif not masks:
            yield rule


def mirror_warnings(image: MetadataImage, realm: str, rules: Sequence[DataRule]) -> Iterator[tuple[str, str]]:
    """Yields (topic, warning) for each mirror topic of a namespace, or of the root, that the new data rules
    could block or miss.
    """
    bridges, strict = image.of(Bridges), [rule for rule in rules if can_block_mirror(rule)]
    cover, named = TopicCover(strict), {name for rule in strict for name in rule.topics if "*" not in name}
    for bridge in list(bridges.by_name.values()):
        if not strict or bridge.realm != realm or bridge.state == "promoted":
            continue
        topics = [image.topics_by_id[each.topic_id] for each in bridges.mirrors_of(bridge.name)]
        inherited = {
            each.name: image.inherited[each.topic_id].rules if each.topic_id in image.inherited else ()
            for each in topics
        }
        # Also warn of topics that the rules name and that the bridge would mirror later.
        coming = {bridge.prefix + name for name in named if bridge.takes_topic(name)}
        for stored in sorted(inherited.keys() | {name for name in coming if name not in image.topics}):
            name = strip_namespace_prefix(stored)
            checked = {rule.name for rule in checked_rules(cover.of(name), inherited.get(stored, ()))}
            for rule in cover.of(name):
                what = WAITS if rule.name in checked else "also gets what its source stored before this rule"
                yield stored, f"rule {rule.name}: {name} is a mirror of the bridge {bridge.name}, and {what}"
