"""The warnings of a promotion: their kinds, who may read each, and their wording. No I/O.

A warning stays a kind and names until it is shown or stored. The operator reads all of them. If the mirrors
belong to a tenant, its audit trail gets only the kinds that cannot name another tenant's topic or group.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from rivven.cluster.metadata.group_configs import DEAD_LETTER_TOPIC, OFFSET_RESET
from rivven.features.bridges.promotion import abbreviate_list
from rivven.features.bridges.serving.share_groups import COPIED_WAITING_MAX

_NAMES_LISTED: Final = 100
_NAME_CHARACTERS: Final = 500


class Audience(Enum):
    OPERATOR = auto()
    OPERATOR_AND_TENANT = auto()


class WarningKind(Enum):
    # Records.
    ABORTED_TRANSACTIONS = auto()
    ACCEPTED_GAPS = auto()
    INCOMPLETE_PARTITIONS = auto()

    # Topics and consumer groups.
    EXISTING_TOPICS = auto()
    TOPICS_NOT_COPIED = auto()
    GROUPS_NOT_COPIED = auto()
    GROUPS_ACTIVE_AT_SOURCE = auto()
    GROUPS_ACTIVE_HERE = auto()
    NO_OFFSETS = auto()
    STALE_OFFSETS = auto()

    # Share groups.
    STALE_QUEUES = auto()
    QUEUES_NOT_DESCRIBED = auto()
    QUEUES_NOT_MATCHED = auto()
    QUEUES_WITHOUT_CONSENT = auto()
    QUEUES_BELOW_LEVEL = auto()
    QUEUES_UNCHANGED = auto()
    QUEUES_SKIPPING_JOBS = auto()
    QUEUES_ACTIVE_AT_SOURCE = auto()
    QUEUES_FORCED = auto()
    QUEUES_TOO_LONG = auto()
    QUEUES_TRUNCATED = auto()
    SETTINGS_REFUSED = auto()
    SETTINGS_UNCHANGED = auto()

    # Dead letters, and the positions of their redrives.
    LETTERS_NOT_DESCRIBED = auto()
    LETTERS_NOT_COPIED = auto()
    LETTER_TOPIC_UNUSABLE = auto()
    LETTERS_WITHOUT_WRITER = auto()
    POSITIONS_NOT_COPIED = auto()
    POSITIONS_FORCED = auto()
    POSITIONS_WITHOUT_CONSENT = auto()


_OPERATOR_ONLY: Final = frozenset(
    {
        WarningKind.TOPICS_NOT_COPIED,
        WarningKind.GROUPS_NOT_COPIED,
        WarningKind.QUEUES_NOT_DESCRIBED,
        WarningKind.QUEUES_NOT_MATCHED,
        WarningKind.POSITIONS_NOT_COPIED,
    }
)
"""The kinds that list what stays at the source, which may belong to other tenants."""


class BridgeWarning(NamedTuple):
    kind: WarningKind
    names: Collection[str] = ()
    """The topics, partitions or groups that it concerns, each perhaps with a detail in brackets."""

    @property
    def audience(self) -> Audience:
        return Audience.OPERATOR if self.kind in _OPERATOR_ONLY else Audience.OPERATOR_AND_TENANT

    @property
    def text(self) -> str:
        sentence = _SENTENCES[self.kind]
        return f"{sentence}: {format_names(self.names)}" if self.names else sentence


class BridgeNote(NamedTuple):
    """The text that goes with a change of a bridge's state, for each of its readers."""

    for_operator: str
    """What the metadata stores as `Bridge.note`."""
    for_tenant: str


def build_warnings(names: Mapping[WarningKind, Collection[str]]) -> list[BridgeWarning]:
    """Returns a warning for each kind that has names. Those that only the operator reads come last."""
    warnings = [BridgeWarning(kind, each) for kind, each in names.items() if each]
    return sorted(warnings, key=lambda warning: warning.audience is Audience.OPERATOR)


def format_note(warnings: Collection[BridgeWarning]) -> BridgeNote:
    shared = [each for each in warnings if each.audience is Audience.OPERATOR_AND_TENANT]
    return BridgeNote(
        for_operator=_join_with_semicolons(each.text for each in warnings),
        for_tenant=_join_with_semicolons(each.text for each in shared),
    )


def join_notes(first: BridgeNote, second: BridgeNote) -> BridgeNote:
    return BridgeNote(
        for_operator=_join_with_semicolons([first.for_operator, second.for_operator]),
        for_tenant=_join_with_semicolons([first.for_tenant, second.for_tenant]),
    )


def format_names(names: Iterable[str]) -> str:
    """Lists names for a message. They come from the source, so their number and length are limited."""
    return abbreviate_list((name[:_NAME_CHARACTERS] for name in names), _NAMES_LISTED)


def _join_with_semicolons(texts: Iterable[str]) -> str:
    return "; ".join(filter(None, texts))


# -- wording -------------------------------------------------------------------------------------------------

_LEFT_BEHIND: Final = "left behind at the source"
_RUN_AGAIN: Final = "finished jobs run again"
_FROM_SCRATCH: Final = (
    f"a worker here starts from the beginning, so {_RUN_AGAIN} and retries do not wait;"
    " run `rivven queue create` before any worker,"
    " or it may skip waiting jobs, and ignore delays and dead letters"
)
_SENT_TWICE: Final = (
    "letters that were sent back count as dead again, and the next redrive queues their jobs a second time"
)

_SENTENCES: Final[Mapping[WarningKind, str]] = {
    WarningKind.ABORTED_TRANSACTIONS: (
        "open transactions that were aborted here, even if the source commits them"
    ),
    WarningKind.ACCEPTED_GAPS: "accepted gaps",
    WarningKind.INCOMPLETE_PARTITIONS: "not copied to the end",
    WarningKind.EXISTING_TOPICS: "topics that were here before, and were not copied",
    WarningKind.TOPICS_NOT_COPIED: f"{_LEFT_BEHIND}, topics",
    WarningKind.GROUPS_NOT_COPIED: f"{_LEFT_BEHIND}, groups",
    WarningKind.GROUPS_ACTIVE_AT_SOURCE: (
        "groups with members at the source, whose further commits are not copied"
    ),
    WarningKind.GROUPS_ACTIVE_HERE: "groups with members here, which keep their own offsets",
    WarningKind.NO_OFFSETS: "no offsets were copied: no group that matches and that the login sees has any",
    WarningKind.STALE_OFFSETS: (
        "the source did not answer, so groups have the offsets that were copied before"
    ),
    WarningKind.STALE_QUEUES: (
        "share groups, if there are any, have the state that was copied last: jobs that were finished since"
        " then run again, the next redrive repeats those since then, and a group that was never copied, as"
        " from Kafka or 0.5.0, repeats all finished jobs, and may skip waiting jobs and ignore delays until"
        " `rivven queue create`"
    ),
    WarningKind.QUEUES_NOT_DESCRIBED: (
        f"{_LEFT_BEHIND}, share groups whose state it cannot tell, as Kafka and Rivven 0.5.0"
        f" ({_FROM_SCRATCH})"
    ),
    WarningKind.QUEUES_NOT_MATCHED: (
        f"{_LEFT_BEHIND}, share groups outside the bridge's --groups ({_FROM_SCRATCH})"
    ),
    WarningKind.QUEUES_WITHOUT_CONSENT: (
        "topics with a share group outside the source's consent, or whose settings the login may not read"
        f" ({_FROM_SCRATCH})"
    ),
    WarningKind.QUEUES_BELOW_LEVEL: (
        f"share groups that follow only after `rivven cluster upgrade` ({_FROM_SCRATCH})"
    ),
    WarningKind.QUEUES_UNCHANGED: (
        f"share groups that keep what they have here, so that {_RUN_AGAIN} and delays may be ignored"
    ),
    WarningKind.QUEUES_SKIPPING_JOBS: (
        "share groups that skip the waiting jobs of each partition which they have not read here,"
        f" unless you set {OFFSET_RESET}=earliest before any worker"
    ),
    WarningKind.QUEUES_ACTIVE_AT_SOURCE: (
        "share groups with members at the source, whose jobs in progress and later ones run again"
    ),
    WarningKind.QUEUES_FORCED: (
        "share groups that keep the progress that was copied before the forced promotion,"
        " so that jobs that were finished since then run again"
    ),
    WarningKind.QUEUES_TOO_LONG: (
        f"share groups with more than {COPIED_WAITING_MAX} waiting jobs, beyond which {_RUN_AGAIN}"
        " and retries do not wait"
    ),
    WarningKind.QUEUES_TRUNCATED: (
        f"share groups in a topic that was truncated or has stopped, where {_RUN_AGAIN}"
    ),
    WarningKind.SETTINGS_REFUSED: (
        "settings of share groups that are refused here, so that this cluster's apply"
    ),
    WarningKind.SETTINGS_UNCHANGED: (
        "share groups that keep their settings here, which differ from the source's"
    ),
    WarningKind.LETTERS_NOT_DESCRIBED: (
        "dead-letter topics of queues whose settings the source cannot tell"
        " (run `rivven queue create` for each queue before any worker, or it may skip jobs and ignore delays)"
    ),
    WarningKind.LETTERS_NOT_COPIED: (
        "share groups whose dead-letter topic is not copied, so that any dead jobs stay at the source"
        " (redrive them there first, or copy the topic: the consent and --topics must cover it,"
        " and no topic here may have its name)"
    ),
    WarningKind.LETTER_TOPIC_UNUSABLE: (
        "share groups whose dead letters wait until their topic here can take them"
        " (`rivven queue create` makes a missing one, and `rivven topic alter` changes its settings)"
    ),
    WarningKind.LETTERS_WITHOUT_WRITER: (
        f"share groups whose dead letters wait until a user of their namespace sets {DEAD_LETTER_TOPIC} again"
    ),
    WarningKind.POSITIONS_NOT_COPIED: f"{_LEFT_BEHIND}, positions of redrives, so that {_SENT_TWICE}",
    WarningKind.POSITIONS_FORCED: (
        "positions of redrives that stay as they were copied before the forced promotion"
        f" (if a redrive has run since, {_SENT_TWICE})"
    ),
    WarningKind.POSITIONS_WITHOUT_CONSENT: (
        "dead-letter topics with a share group outside the source's consent, or whose settings the login may"
        f" not read (if it is a redrive's position, {_SENT_TWICE}; any other group starts from the beginning;"
        " first get a consent that also has --groups 'GROUP.redrive.*',"
        " and give it to `rivven bridge alter --from`)"
    ),
}
