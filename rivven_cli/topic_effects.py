"""Measures what `rivven_shared.effects` needs to judge a change of topics, with the user's own rights.

A figure that cannot be had in time counts as unknown: a leader or coordinator that is down must not hold up
the change.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial

from rivven_cli.effects import warn_of_effects, will_ask
from rivven_cli.session import CliSession
from rivven_client.admin import dry_runs, groups, topics
from rivven_client.admin.delete_records import Trim
from rivven_client.admin.job_previews import preview_jobs
from rivven_client.admin.own_rights import visible_settings
from rivven_client.admin.security import allowed_on_cluster
from rivven_client.admin.topic_facts import (
    fetch_local_starts,
    fetch_topic_facts,
    fetch_transforms,
    side_question_seconds,
)
from rivven_client.connection import Connection, request_deadline
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.profile import ProfileError
from rivven_shared.effects.effect import Effect
from rivven_shared.effects.jobs import JobPreview, JobQuery, describe_jobs
from rivven_shared.effects.retention import (
    WATCHED_SETTINGS,
    Contents,
    RetentionChange,
    count_records_before,
    describe_unchecked_change,
    settings_after,
)
from rivven_shared.effects.topics import describe_added_partitions, describe_deletion, describe_trim


def find_alteration_effects(
    connection: Connection, name: str, settings: Mapping[str, str], removed: Collection[str], shown: str = ""
) -> list[Effect]:
    """Returns the effects of setting and removing settings. `shown` is the topic's name for the reader."""
    changes: dict[str, str | None] = {**settings, **dict.fromkeys(removed)}
    if WATCHED_SETTINGS.isdisjoint(changes):
        return []
    if not (old := _read_settings(connection, name)):
        return describe_unchecked_change(shown or name, changes)
    defaults: dict[str, str] = {}
    if WATCHED_SETTINGS.intersection(removed):
        own = topics.topic_settings(connection, name)[0]
        inherited = {setting: old[setting] for setting in old if setting not in own}
        defaults = read_topic_defaults(connection) | inherited
    change = RetentionChange(shown or name, old, settings_after(old, changes, defaults))
    contents = measure_contents(connection, name, change)
    effects = change.effects(contents)
    if (query := change.plan_job_count(contents)) is not None:
        effects += describe_jobs(change.topic, preview_jobs(connection, name, query), is_certain=False)
    return effects


def _read_settings(connection: Connection, name: str) -> dict[str, str]:
    try:
        return visible_settings(connection, name)
    except ClientFailed as failure:
        if failure.kind not in (FailureKind.DENIED, FailureKind.NOT_FOUND):
            raise
        return {}  # The change itself reports a missing topic or right.


def read_topic_defaults(connection: Connection) -> dict[str, str]:
    """Returns the defaults of the settings that can delete, but for those that the user cannot see."""
    from rivven.config.broker_settings import BROKER_SETTINGS, synonyms_of, topic_defaults

    broker = _read_broker_settings(connection)
    synonyms = {name: synonyms_of(name) for name in WATCHED_SETTINGS}
    try:
        values = {
            each: BROKER_SETTINGS[each].parse(text)
            for names in synonyms.values()
            for each in names
            if (text := broker.get(each)) is not None
        }
    except ValueError:  # Apache Kafka takes values that Rivven does not.
        return {}
    defaults = topic_defaults(values)
    return {name: defaults[name] for name, names in synonyms.items() if broker.keys() >= set(names)}


def _read_broker_settings(connection: Connection) -> dict[str, str | None]:
    from confluent_kafka.admin import AclOperation, ConfigResource

    with _tolerating_failure(connection):
        # Ask first, so that the audit trail gets no denial.
        if AclOperation.DESCRIBE_CONFIGS in allowed_on_cluster(connection):
            node = ConfigResource(
                ConfigResource.Type.BROKER, str(topics.cluster_info(connection).nodes[0][0])
            )
            entries = connection.read(lambda admin: admin.describe_configs([node])[node], "the broker")
            return {name: entry.value for name, entry in entries.items()}
    return {}


def measure_contents(connection: Connection, name: str, change: RetentionChange) -> Contents:
    """Measures those of a topic's contents that matter to the change."""
    from confluent_kafka.admin import OffsetSpec

    if not change.loses_records or (held := _read_held_offsets(connection, name)) is None:
        return Contents()
    records = sum(map(len, held.values()))
    if not records:
        return Contents(records)
    expired = only_in_bucket = size = None
    if (oldest_kept_ms := change.oldest_kept_ms(time.time_ns() // 1_000_000)) is not None:
        with _tolerating_failure(connection):
            kept = topics.offsets_at(connection, name, list(held), OffsetSpec.for_timestamp(oldest_kept_ms))
            expired = count_records_before(held, kept)
    if change.drops_bucket:
        only_in_bucket = count_records_before(held, fetch_local_starts(connection, name))
    if change.lowers_size_limit:
        size = fetch_topic_facts(connection, name).size_bytes
    return Contents(records, expired, only_in_bucket, size)


def _read_held_offsets(connection: Connection, name: str) -> dict[int, range] | None:
    """Returns the offsets that each partition holds, or None unless that is known of all."""
    with _tolerating_failure(connection):
        partitions = topics.describe_partitions(connection, name)
        if all(part.earliest >= 0 and part.latest >= 0 for part in partitions):
            return {part.partition: range(part.earliest, part.latest) for part in partitions}
    return None


def find_growth_effects(connection: Connection, name: str, shown: str = "") -> list[Effect]:
    """Returns the effects of adding partitions. `shown` is the topic's name for the reader."""
    from rivven_client.cache import TOPIC_PREFIX

    policy = None
    with _tolerating_failure(connection):
        policy = _read_settings(connection, name).get("cleanup.policy")
    describe = partial(
        describe_added_partitions, shown or name, is_cache=name.startswith(TOPIC_PREFIX), policy=policy
    )
    if not describe(None):
        return []
    held = _read_held_offsets(connection, name)
    return describe(None if held is None else sum(map(len, held.values())))


def preview_deletion(session: CliSession, names: Sequence[str], *, yes: bool) -> None:
    """Checks topics before their deletion, and warns of its effects.

    A script's only topic is not checked: the broker's own refusal comes as early, and is audited.
    """
    if will_ask(yes) or len(names) > 1:
        for name in names:
            dry_runs.check_topic_deletion(session.connection, name)
    with suppress(ProfileError):  # A missing --yes is reported first.
        warn_of_effects(find_deletion_effects(session.connection, names, counted=will_ask(yes)))


def find_deletion_effects(connection: Connection, names: Sequence[str], *, counted: bool) -> list[Effect]:
    """Returns the effects of deleting topics. Their records are counted only if `counted`."""
    reading: dict[str, set[str]] | None = None
    with _tolerating_failure(connection):
        reading = groups.reading_groups(connection)
    with _tolerating_failure(connection):
        if reading is not None:  # Otherwise the broker may be unreachable, which the deletion reports.
            others = groups.share_and_streams_groups(connection)
            reading |= {each.group: read for each, read in others.items()}
    transforms, found = fetch_transforms(connection), []
    for name in names:
        held = _read_held_offsets(connection, name) if counted else None
        records = None if held is None else sum(map(len, held.values()))
        readers = [group for group, read in (reading or {}).items() if name in read]
        using = [
            each["name"]
            for each in transforms
            if name in (each["input"], *each["outputs"], each["dead_letter"])
        ]
        exported_to = fetch_topic_facts(connection, name).exported_to
        found += describe_deletion(name, records, readers, exported_to, using)
    return found


def preview_trimmed_jobs(connection: Connection, name: str, plan: Sequence[Trim]) -> JobPreview:
    cuts = {each.partition: each.after for each in plan if each.after > each.before}
    return preview_jobs(connection, name, JobQuery("trim", offsets=cuts)) if cuts else JobPreview()


def find_trim_effects(
    connection: Connection, name: str, plan: Sequence[Trim], jobs: JobPreview
) -> list[Effect]:
    """Returns what the groups that the user may describe would miss."""
    deleted = {each.partition: range(each.before, each.after) for each in plan if each.after > each.before}
    if not deleted:
        return []
    positions = {}
    with _tolerating_failure(connection):
        for group in connection.read(lambda admin: admin.list_consumer_groups()).valid:
            with _skipping_denied_group():
                committed = groups.committed_offsets(connection, group.group_id)
                positions[group.group_id] = {
                    each.partition: each.offset
                    for each in committed
                    if each.topic == name and each.offset >= 0
                }
    with _tolerating_failure(connection):
        for other in groups.share_and_streams_groups(connection):
            with _skipping_denied_group():
                found = groups.group_from_api(connection, other.group)
                positions[other.group] = {
                    each.partition: each.committed
                    for each in (found.offsets if found else ())
                    if each.topic == name and each.committed >= 0
                }
    return describe_trim(name, deleted, positions, jobs)


@contextmanager
def _skipping_denied_group() -> Iterator[None]:
    try:
        yield
    except ClientFailed as failure:
        if failure.kind not in (FailureKind.DENIED, FailureKind.NOT_FOUND):
            raise


@contextmanager
def _tolerating_failure(connection: Connection) -> Iterator[None]:
    with suppress(ClientFailed, ProfileError), request_deadline(side_question_seconds(connection)):
        yield
