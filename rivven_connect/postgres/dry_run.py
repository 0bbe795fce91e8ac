"""A read-only dry run of a source's start, which checks its database, topics and permissions."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from time import monotonic
from typing import Literal

import msgspec
import psycopg2
from confluent_kafka import KafkaException, TopicPartition
from confluent_kafka.admin import OffsetSpec

from rivven_client.admin.topics import create_topic, offsets_at, partition_numbers
from rivven_client.administration import Admin
from rivven_client.connection import Connection
from rivven_client.consumer.record_reader import UNMASKED_READER
from rivven_client.failures import ClientFailed, FailureKind
from rivven_connect.config import SourceEntry
from rivven_connect.masking import Masking, Unwritable
from rivven_connect.postgres.checks import Findings, check_database
from rivven_connect.postgres.database import START_OVER, Database
from rivven_connect.postgres.doubts import doubt_of_future_topic, doubts_of_records, doubts_of_settings
from rivven_connect.postgres.hosts import primary_of
from rivven_connect.postgres.names import matches
from rivven_connect.postgres.outbox import SourcePosition, denied_read
from rivven_connect.postgres.settings import PostgresSettings, SourceStopped
from rivven_connect.postgres.source import describe_outage
from rivven_connect.postgres.standbys import absent_standby, failover_faults, has_standbys
from rivven_connect.postgres.tables import FollowedTables
from rivven_connect.postgres.timeline import check_end, check_origin, check_slot, origin_of
from rivven_connect.postgres.topic_states import TopicStates

Result = tuple[Literal["ok", "warning", "failed"], str]

_FREE_SLOTS = "select current_setting('max_replication_slots')::int - count(*) from pg_replication_slots"


def check_source(name: str, source: SourceEntry, admin: Admin | None) -> Iterator[Result]:
    """Yields the result of each check of a source. Without `admin`, only the database is checked."""
    try:
        try:
            yield from _run_checks(name, source, admin)
        except (psycopg2.Error, KafkaException, ClientFailed) as error:
            yield "failed", describe_outage(error)
    except (SourceStopped, Unwritable) as error:
        yield "failed", str(error)


def _run_checks(name: str, source: SourceEntry, admin: Admin | None) -> Iterator[Result]:
    primary = primary_of(source.config)
    settings = source.config.at(primary.host)
    slot, publication = settings.slot_of(name), settings.publication_of(name)
    with closing(Database(settings, replication=True)) as replication, closing(Database(settings)) as catalog:
        catalog.ask("set default_transaction_read_only = on")
        # This reads the slot before the position, which a running source may advance.
        origin = origin_of(replication, catalog, primary, slot, publication)
        if primary.rival:
            yield "warning", f"{primary.rival} is an old primary that still takes writes"
        found = check_database(name, settings, Masking(source.transforms), catalog)
        followed = FollowedTables(name, settings, source.transforms, catalog, SourcePosition({}))
        for table in found.tables:
            followed.envelope(table)  # A masked key may need `token_key`.
            yield "ok", f"{table.name} goes to the topic {found.topics[table.name]}"
        for stopped, reason in found.stopped.items():
            yield "warning", f"the source leaves out {stopped}: {reason}"
        for warning in found.warnings:
            yield "warning", warning
        if found.sets_tables or found.sets_options:
            verb = "alter" if found.has_publication else "create"
            yield "ok", f"the source will {verb} the publication {publication}"
        yield from _check_slots(settings, catalog, slot, exists=origin.slot is not None)
        yield from _check_standbys(source.config, catalog, slot)
        if admin is None:
            return
        failed = False
        for result in _check_broker(name, settings, found, admin):
            failed |= result[0] == "failed"
            yield result
        if not failed:
            topic = f"connect.{name}.position"
            stored = check_origin(_position(admin.connection, topic), origin, topic)
            yield from (("warning", line) for line in _doubts(admin.connection, found, stored))
            if stored.lsn:
                if not found.has_publication:
                    raise SourceStopped(f"the publication {publication} is gone; {START_OVER}")
                check_end(stored, replication)
                check_slot(slot, origin.slot, stored.lsn)
                yield "ok", "the source will go on from its stored position"


def _check_standbys(settings: PostgresSettings, catalog: Database, slot: str) -> Iterator[Result]:
    if absent := absent_standby(catalog):
        yield "warning", f"the source gets no changes while it waits for {absent}"
    if has_standbys(settings, catalog) and not catalog.is_standby():
        faults = list(failover_faults(settings, catalog, slot))
        for fault in faults:
            yield "warning", f"a failover may stop the source: {fault}"
        if not faults:
            yield "ok", "the source can go on after a failover to each standby in `host`"


def _check_slots(
    settings: PostgresSettings, catalog: Database, slot: str, *, exists: bool
) -> Iterator[Result]:
    free, snapshots = catalog.ask(_FREE_SLOTS)[0][0], settings.snapshot != "never"
    if free < (needed := (not exists) + snapshots):
        line = f"the database has {free} free replication slots, and the source needs {needed}"
        yield "warning" if exists else "failed", f"{line}; raise max_replication_slots"
    elif not exists:
        yield "ok", f"the source will create the slot {slot}"
    for (gid,) in catalog.ask("select quote_literal(gid) from pg_prepared_xacts order by prepared limit 10"):
        yield "warning", f"a new slot or a snapshot waits for the prepared transaction {gid} to end"


def _check_broker(name: str, settings: PostgresSettings, found: Findings, admin: Admin) -> Iterator[Result]:
    position, of_tables = f"connect.{name}.position", list(found.topics.values())
    skipping = [topic for table, topic in found.topics.items() if matches(settings.skip_bad_rows, table)]
    topics = [position, *of_tables, *([f"{settings.topic_prefix or name}.skipped"] if skipping else [])]
    for topic in topics:
        try:
            if not _exists(admin.connection, topic):
                create_topic(admin.connection, topic, None, {}, validate_only=True)
        except ClientFailed as failure:
            if failure.kind not in (FailureKind.DENIED, FailureKind.INVALID, FailureKind.EXISTS):
                raise
            yield "failed", f"the runner can neither use nor create the topic {topic}: {failure.reason}"
    needs = [("WRITE", f"transactional-id:connect.{name}"), ("READ", f"topic:{position}")]
    needs += [("WRITE", f"topic:{topic}") for topic in topics]
    needs += [("DESCRIBE_CONFIGS", f"topic:{topic}") for topic in skipping]
    # Only a new snapshot reads a table's topic, so lacking this right is a warning and no failure.
    for_snapshots = [("READ", f"topic:{topic}") for topic in of_tables if settings.snapshot != "never"]
    try:
        lacking = [each for each in (*needs, *for_snapshots) if not admin.explain("", *each)["allowed"]]
    except ClientFailed as failure:
        consequence = "its rights were not checked, and `rivven source list` will lack the source"
        yield "warning", f"the runner cannot use the Admin API, so {consequence}: {failure.reason}"
        return
    for operation, resource in lacking:
        line = f"the runner's user lacks {operation} on {resource}"
        if (operation, resource) in needs:
            yield "failed", line
        else:
            yield "warning", f"{line}, which a new snapshot of the table needs"
    if not lacking:
        yield "ok", "the runner's user may write the source's topics and transactions"


def _doubts(connection: Connection, found: Findings, stored: SourcePosition) -> Iterator[str]:
    states = TopicStates(connection).read(
        [each for each in found.topics.values() if _exists(connection, each)]
    )
    for table, topic in found.topics.items():
        if (state := states.get(topic)) is None:
            yield doubt_of_future_topic(table, topic)
            continue
        followed = stored.tables.get(table)
        if followed and (followed.fingerprint is None or followed.fingerprint.topic_id == state.id):
            yield from doubts_of_records(table, state, followed.snapshot_offsets, followed.flaws)
        yield from doubts_of_settings(table, state)


def _exists(connection: Connection, topic: str) -> bool:
    try:
        partition_numbers(connection, topic)
    except ClientFailed as failure:
        if failure.kind is not FailureKind.NOT_FOUND:
            raise
        return False
    return True


def _position(connection: Connection, topic: str) -> SourcePosition | None:
    """Reads the stored position. Unlike `Outbox.take_over`, it fences no source and writes no record."""
    if not _exists(connection, topic):
        return None
    end = offsets_at(connection, topic, [0], OffsetSpec.latest())[0]
    stored = _last_position(connection, topic, max(0, end - 1000)) or _last_position(connection, topic, 0)
    try:
        return None if stored is None else msgspec.json.decode(stored, type=SourcePosition)
    except msgspec.DecodeError:
        raise SourceStopped(
            f"the topic {topic} holds no position that can be read for this source; {START_OVER}"
        ) from None


def _last_position(connection: Connection, topic: str, start: int) -> bytes | None:
    settings = {"group.id": topic.removesuffix(".position"), "enable.auto.commit": False}
    settings |= {"isolation.level": "read_committed", "auto.offset.reset": "earliest"}
    settings |= {"enable.partition.eof": True, "fetch.wait.max.ms": 50, "client.id": UNMASKED_READER}
    stored = None
    with closing(connection.consumer(settings)) as consumer:
        consumer.assign([TopicPartition(topic, 0, start)])
        heard = monotonic()
        while monotonic() - heard < connection.timeout_s:
            if (message := consumer.poll(0.1)) is None:
                continue
            if (error := message.error()) is None:
                stored, heard = message.value() if message.key() == b"position" else stored, monotonic()
            elif error.name() == "_PARTITION_EOF":
                return stored
            elif error.name() == "TOPIC_AUTHORIZATION_FAILED":
                raise denied_read(connection, topic, error)
    raise ClientFailed(f"{topic} cannot be read in {connection.timeout_s:g} s", FailureKind.TIMEOUT)
