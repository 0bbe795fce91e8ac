"""Finds the names and patterns of a bridge that its login may not see in full at the source.

It is the one rule behind the warnings of create and update, and behind the list of losses. It has two steps:

1. The source is asked about each name, and about each pattern as if it were a name. Only a permission for
   all that a pattern matches covers that name, and a source authorizes a name before it looks it up.
2. A pattern that passes may still have an *exception*, such as a deny ACL for one topic. Rivven tells only
   whether `*` has one (`serving/hidden_names.py`). Apache Kafka is asked about the names in its
   ACLs, if the login may read those. Otherwise the pattern is listed as unchecked.

An entry has only a name that the bridge has selected or seen before, and never that of an exception.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from msgspec import MsgspecError, json
from msgspec.structs import replace

from rivven.cluster.metadata.mirrors.bridges import Bridge
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import ErrorCode
from rivven.features.bridges.connection import SourceFailed, error_name
from rivven.features.bridges.losses import Cause, Loss
from rivven.features.bridges.serving.hidden_names import HIDDEN_KEY, Selection
from rivven.features.bridges.source import SourceCluster
from rivven.features.bridges.source_acls import describe_acls
from rivven.features.bridges.source_metadata import Survey
from rivven.types import PatternType, ResourceType

_NO_ANSWER: Final = "the source did not answer"
_OLD_RIVVEN: Final = "the source's version does not tell that"
_NO_ACLS: Final = "the login needs Describe on the source's cluster, to read the ACLs"
_OVERLAPS: Final = "the source hides something that it may select"

_NOT_RIVVEN: Final = (
    ErrorCode.INVALID_TOPIC_EXCEPTION,
    ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
)
"""The answers of a source that takes `BRIDGE_RESOURCE` for a topic's name."""


class _Causes(NamedTuple):
    hidden: Cause
    unchecked: Cause


_OF_TOPICS: Final = _Causes(Cause.TOPIC_PATTERNS_HIDDEN, Cause.TOPICS_UNCHECKED)
_OF_GROUPS: Final = _Causes(Cause.GROUP_PATTERNS_HIDDEN, Cause.GROUPS_UNCHECKED)


def selection_of(bridge: Bridge) -> Selection:
    return Selection(frozenset(filter(bridge.takes_topic, bridge.topics)), frozenset(bridge.groups))


def is_still_selected(bridge: Bridge, loss: Loss) -> bool:
    """Whether an earlier entry still applies. One about a pattern ends when the bridge drops the pattern."""
    if loss.more or loss.cause not in (*_OF_TOPICS, *_OF_GROUPS):
        return True
    return loss.name in (bridge.topics if loss.cause in _OF_TOPICS else bridge.groups)


def list_unchecked(asked: Selection, why: str = _NO_ANSWER) -> list[Loss]:
    return [
        *(Loss(Cause.TOPICS_UNCHECKED, name, why) for name in asked.topics),
        *(Loss(Cause.GROUPS_UNCHECKED, name, why) for name in asked.groups),
    ]


def list_hidden_groups(bridge: Bridge, hidden: Collection[str]) -> Iterator[Loss]:
    """Yields an entry for each group or pattern that the login may not see."""
    for name in hidden:
        if not bridge.groups:
            yield Loss(Cause.NO_OFFSETS)
        elif "*" in name and name in bridge.groups:
            yield Loss(Cause.GROUP_PATTERNS_HIDDEN, name)
        else:
            yield Loss(Cause.GROUPS_HIDDEN, name)


async def find_hidden(bridge: Bridge, survey: Survey, asked: Selection) -> list[Loss]:
    """Returns an entry for each of `asked` that the login may not see in full, or for which the source cannot
    tell. Raises RivvenError.
    """
    topics, groups = await survey.hidden_topics(asked.topics), await survey.hidden_groups(asked.groups)
    losses = [
        *(Loss(Cause.TOPIC_PATTERNS_HIDDEN if "*" in name else Cause.TOPICS_HIDDEN, name) for name in topics),
        *list_hidden_groups(bridge, groups),
    ]
    passed = Selection(
        frozenset(each for each in bridge.topics if "*" in each and each not in topics),
        frozenset(each for each in bridge.groups if "*" in each and each not in groups),
    )
    if not (passed.topics or passed.groups):
        return losses
    try:
        exceptions = await _ask_rivven(survey.source) or await _ask_by_acls(survey, passed)
    except SourceFailed as error:
        return [*losses, *list_unchecked(passed, error.message)]
    return [
        *losses,
        *_judge(bridge, passed.topics, exceptions.topics, _OF_TOPICS),
        *_judge(bridge, passed.groups, exceptions.groups, _OF_GROUPS),
    ]


async def _ask_rivven(source: SourceCluster) -> Selection | None:
    """Returns `*` for each kind that has an exception, or None if the source is no Rivven."""
    found = Selection()
    for node in list(source.nodes):
        code, text = await source.read_bridge_key(HIDDEN_KEY, node)
        if code in _NOT_RIVVEN:
            return None
        if code:
            raise SourceFailed("protocol", f"the source answers {error_name(code)}")
        if text is None:
            raise SourceFailed("protocol", _OLD_RIVVEN)
        try:
            told = json.decode(text, type=Selection)
        except MsgspecError:
            raise SourceFailed("protocol", "the source's answer does not parse") from None
        found = Selection(found.topics | told.topics, found.groups | told.groups)
    return found


async def _ask_by_acls(survey: Survey, patterns: Selection) -> Selection:
    """Returns the names and prefixes of the source's ACLs that the login may not see.

    The ACLs only say where to ask: a bridge does not know its principal, nor whether that is a super user.
    """
    answer = await describe_acls(survey.source)
    if answer.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
        raise SourceFailed("protocol", _NO_ACLS)
    if answer.error_code not in (ErrorCode.NONE, ErrorCode.SECURITY_DISABLED):
        raise SourceFailed("protocol", f"the source answers {error_name(answer.error_code)} for its ACLs")
    topics, groups = set[str](), set[str]()
    async for each in iterate_with_pauses(answer.resources, 16):
        name = each.resource_name + ("*" if each.pattern_type == PatternType.PREFIXED else "")
        if each.resource_type == ResourceType.TOPIC and _is_worth_asking(name, patterns.topics):
            if not name.startswith("__"):  # No wildcard selects such a topic.
                topics.add(name)
        elif each.resource_type == ResourceType.GROUP and _is_worth_asking(name, patterns.groups):
            groups.add(name)
    return Selection(
        frozenset(await survey.hidden_topics(topics)), frozenset(await survey.hidden_groups(groups))
    )


def _is_worth_asking(name: str, patterns: Collection[str]) -> bool:
    """An ACL that is wider than a pattern has had its effect in the first step."""
    return name.startswith(tuple(map(_prefix, patterns)))


def _judge(
    bridge: Bridge, patterns: Collection[str], exceptions: Collection[str], causes: _Causes
) -> Iterator[Loss]:
    """Yields the patterns that contain an exception, or may do so. An exception is a name or `PREFIX*`."""
    prefixes = [_prefix(each) for each in exceptions if each.endswith("*")]
    for pattern in patterns:
        # A pattern that matches the text `PREFIX*` matches all that begins with the prefix.
        matches, own = replace(bridge, groups=(pattern,)).takes_group, _prefix(pattern)
        if any(map(matches, exceptions)):
            yield Loss(causes.hidden, pattern)
        elif any(own.startswith(each) or each.startswith(own) for each in prefixes):
            yield Loss(causes.unchecked, pattern, _OVERLAPS)


def _prefix(pattern: str) -> str:
    return pattern.partition("*")[0]
