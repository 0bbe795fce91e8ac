"""Tracks a source's captured tables, by comparing the current catalog with the stored position.

Each reading of the catalog (`CatalogReading`) is used twice. `compare` runs at once, and finds what needs no
knowledge of the stream: a replaced table, an altered publication, key or type. `find_gaps` runs once the
stream has reached the reading's LSN, because only then are all streamed truncations before it known.

A table whose topic may no longer match its rows is marked *stale*, and `capture` takes a new snapshot of it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from rivven.telemetry.logs import get_logger
from rivven_connect.masking import Masking, pointer_to
from rivven_connect.postgres.checks import Findings, check_database
from rivven_connect.postgres.database import START_OVER, Database, Harmful, SourceTable, UserTypes
from rivven_connect.postgres.envelope import Envelope
from rivven_connect.postgres.names import parts_of
from rivven_connect.postgres.outbox import FollowedTable, SourcePosition
from rivven_connect.postgres.settings import PostgresSettings, SourceStopped, TableBlocked, TableStopped
from rivven_connect.postgres.stopped_tables import MISSED
from rivven_connect.postgres.stream import Relation
from rivven_connect.postgres.unstreamed_changes import (
    has_altered_type,
    leaves_of,
    type_fingerprints,
    unstreamed_change,
    unused_partitions,
)
from rivven_connect.postgres.values import TYPES_QUERY, Column, Type, types_of

_REQUESTS_KEPT = 10

_log = get_logger("rivven.connect")


class CatalogReading(NamedTuple):
    """One reading of the database's catalog: the captured tables and their publication."""

    found: Findings
    memberships: dict[str, str]
    horizon: int
    """All transactions with lower ids had ended before the catalog was read."""
    lsn: int
    """The end of the write-ahead log just after the catalog was read."""


class FollowedTables:
    """Maintains the captured tables' state in `position.tables`. The caller commits the position."""

    def __init__(
        self,
        name: str,
        settings: PostgresSettings,
        transforms: list[dict[str, Any]],
        catalog: Database,
        position: SourcePosition,
        held: Mapping[str, str] = {},
    ) -> None:
        self._held = held
        self._name, self._settings, self._catalog, self._position = name, settings, catalog, position
        self._publication = settings.publication_of(name)
        self._transforms = transforms
        self._masking = self._configured = Masking(transforms)
        self._fields = self._masking.unknown_fields(())
        self.dropped_types: dict[int, Type] = {}
        """The types that the stream has announced, by OID. The catalog may have dropped them since."""
        self.streamed: set[int] = set()
        """The partitions that the stream of this run has announced."""
        for followed in position.tables.values():  # Older positions lack `membership`.
            followed.membership = followed.membership or catalog.membership(self._publication, followed.oid)

    def read_catalog(self) -> CatalogReading:
        """Reads and checks the database's catalog. Raises SourceStopped."""
        catalog = self._catalog
        if self._position.lsn and catalog.publication(self._publication) is None:
            raise SourceStopped(f"the publication {self._publication} is gone; {START_OVER}")
        horizon = catalog.oldest_running_txid()
        known = {name: followed.masked.values() for name, followed in self._position.tables.items()}
        try:
            found = check_database(self._name, self._settings, self._configured, catalog, known, self._held)
        except SourceStopped:
            self._withdraw_harmful()
            raise
        if found.stopped:
            self._withdraw_harmful(but=found.topics)
        memberships = {table.name: catalog.membership(self._publication, table.oid) for table in found.tables}
        return CatalogReading(found, memberships, horizon, catalog.log_end())

    def _withdraw_harmful(self, but: Iterable[str] = ()) -> None:
        """Removes the tables that have lost their replica identity from the publication.

        Otherwise PostgreSQL would refuse the application's UPDATE and DELETE on them.
        """
        catalog, publication = self._catalog, self._catalog.publication(self._publication)
        if self._settings.publication is not None or publication is None or not publication.owned:
            return
        for name in (catalog.published_tables(self._publication) or {}).keys() - but:
            with suppress(SourceStopped):
                try:
                    catalog.table(name)
                except Harmful:
                    catalog.unpublish_table(self._publication, name)
                    _log.warning(f"the source no longer publishes {name}, so that UPDATE and DELETE work")

    def publish(self, reading: CatalogReading) -> CatalogReading:
        """Creates or alters the publication as `reading` requires. Returns an up-to-date catalog reading."""
        catalog, found = self._catalog, reading.found
        if found.sets_options:
            before = catalog.publication(self._publication)
            catalog.ask(catalog.publication_options_sql(self._publication))
            if before and before.publishes(truncates=not self._settings.skip_truncates):
                for name, followed in self._position.tables.items():  # No change was missed.
                    if followed.membership == reading.memberships.get(name):
                        followed.membership = catalog.membership(self._publication, followed.oid)
        if found.sets_tables:
            catalog.publish(self._publication, found.to_publish, exists=found.has_publication)
        return self.read_catalog() if found.sets_options or found.sets_tables else reading

    def forget_unselected(self, found: Findings) -> None:
        """Forgets the stored state of tables that are no longer selected, or whose topic has changed."""
        position = self._position
        for name, followed in list(position.tables.items()):
            if name in found.stopped:
                continue
            if name not in found.topics:
                position.passed_oid = max(position.passed_oid, followed.oid)
                if self._settings.selects(name):  # The stream may still have changes of it.
                    continue
            if name not in found.topics or (followed.topic or found.topics[name]) != found.topics[name]:
                _log.info("the source no longer writes a table to its topic", table=name)
                del position.tables[name]
            else:
                followed.topic = found.topics[name]
        # Keep masking names removed from `fields`: the stream may still have changes with the old column.
        gone = position.masked
        if gone and (gone := Masking([_mask_of(gone)]).unknown_fields(_names(found.tables))):
            self._transforms = [*self._transforms, _mask_of(gone)]
            self._masking = Masking(self._transforms)
        position.masked = [*gone, *self._fields]

    def forget_departed(self, found: Findings) -> None:
        """Forgets the tables that were dropped or renamed. The stream must have reached this reading."""
        for name in self._position.tables.keys() - found.topics.keys() - found.stopped.keys():
            _log.info("the source no longer writes a table to its topic", table=name)
            del self._position.tables[name]

    def schedule_resnapshots(self, reading: CatalogReading) -> None:
        """Schedules a new snapshot for each table that has a new label in the setting `resnapshot`.

        Each label counts once, even if runners with different configurations take turns.
        """
        for table in reading.found.tables:
            followed, label = self._position.tables.get(table.name), self._settings.request_for(table.name)
            if followed and label is not None and label not in followed.requests:
                followed.requests = [*followed.requests, label][-_REQUESTS_KEPT:]
                followed.stale, followed.complete = "`resnapshot` asks for it", False

    def compare(self, reading: CatalogReading) -> None:
        """Compares a new reading of the catalog with the stored state of the tables.

        It finds the changes that can be judged before the replication stream has reached that reading. Raises
        SourceStopped.
        """
        never = self._settings.snapshot == "never"
        for table in reading.found.tables:
            followed = self._position.tables.get(table.name)
            if followed is None:
                continue
            if followed.oid == table.oid:
                self._note_columns(table, followed)
            if followed.stale and not followed.complete:  # The operator has asked for a snapshot.
                continue
            anew = f"for a new snapshot of it, give {table.name} a new label in `resnapshot`"
            if followed.oid != table.oid and not never and not self._settings.names_outright(table.name):
                self.mark_stale(table.name, "it was replaced by another table")  # A pattern takes any table.
                followed.complete = False
                continue
            if followed.oid != table.oid:
                raise TableStopped(table.name, f"{table.name} was replaced by another table; {anew}")
            if never and followed.stale == MISSED:
                raise TableStopped(table.name, f"{table.name} missed changes while it was stopped; {anew}")
            self.compare_types(table.name, table.types)
            if followed.leaves is None:  # Older positions lack these fields.
                followed.leaves, followed.horizon = leaves_of(table), reading.horizon
                followed.constraint = table.constraint[0]
            if followed.membership != reading.memberships[table.name]:
                reason = f"the publication {self._publication} was altered"
                if never:
                    raise TableStopped(table.name, f"{reason}, so changes may be missing; {anew}")
                self.mark_stale(table.name, reason)
            elif not never and (followed.key, followed.constraint) != (table.key, table.constraint[0]):
                self.mark_stale(table.name, "its key has changed")

    def compare_types(self, name: str, types: UserTypes) -> None:
        followed = self._position.tables[name]
        if has_altered_type(types, followed):
            self.mark_stale(name, "an enum's label was renamed, or a composite type was altered")
        followed.types = type_fingerprints(types)

    def check_label(self, table: SourceTable, type_oid: int, label: str) -> None:
        """Checks an enum label that first appears in the stream, and schedules a new snapshot if it was
        renamed.

        The rename may have happened before the source ever read that label in the catalog.
        """
        types = self._catalog.user_types([type_oid, *(column.type_oid for column in table.columns)])
        self.compare_types(table.name, types)
        if label not in types.labels.get(type_oid, ()):
            self.mark_stale(table.name, "an enum's label was renamed")

    def find_gaps(self, reading: CatalogReading) -> None:
        """Marks for a new snapshot the tables whose rows changed without a message in the replication stream.

        The stream must have reached the `reading` of the catalog.
        """
        if self._settings.snapshot == "never":
            return  # Only a snapshot could repair a gap.
        for table in reading.found.tables:
            followed, skip = self._position.tables[table.name], self._settings.skip_truncates
            if followed.stale:
                continue
            catalog = self._catalog
            unused = unused_partitions(catalog, table, followed, self.streamed)
            followed.unused &= unused  # A rewrite is harmless if the partition was empty before and after it.
            if reason := unstreamed_change(catalog, table, followed, self._publication, skip_truncates=skip):
                self.mark_stale(table.name, reason)
            followed.unused, followed.attributes = unused, table.attributes
            younger = {oid: leaf for oid, leaf in (followed.leaves or {}).items() if not leaf[0] and not skip}
            followed.leaves, followed.horizon = younger | leaves_of(table), reading.horizon

    def mark_late(self, name: str) -> None:
        _log.warning(
            f"the topic of {name} may lack the changes from before the source found or published the table; "
            f"give {name} a new label in `resnapshot`"
        )

    def mark_stale(self, name: str, reason: str) -> None:
        followed = self._position.tables[name]
        if self._settings.snapshot == "never":
            _log.warning(f"the topic of {name} keeps records that no later one replaces: {reason}")
        elif not followed.stale:
            followed.stale = reason
            _log.warning(f"the source will take a new snapshot of {name}: {reason}")

    def begin(
        self, table: SourceTable, reading: CatalogReading, lsn: int, *, complete: bool
    ) -> FollowedTable:
        """Returns the initial state for a table whose changes are streamed from `lsn` on."""
        old, label = self._position.tables.get(table.name), self._settings.request_for(table.name)
        new = FollowedTable(
            table.oid,
            lsn,
            complete,
            table.key,
            topic=reading.found.topics[table.name],
            membership=reading.memberships[table.name],
            constraint=table.constraint[0],
            leaves=leaves_of(table),
            horizon=reading.horizon,
            attributes=table.attributes,
            types=type_fingerprints(table.types),
            requests=old.requests if old else [label] if label is not None and lsn else [],
        )
        self._note_columns(table, new)
        return new

    def _note_columns(self, table: SourceTable, followed: FollowedTable) -> None:
        """Raises TableBlocked if a masked column was renamed, as its old name may exist in another table."""

        def is_masked(column: str) -> bool:
            return not set(self._fields) <= set(self._masking.unknown_fields([column]))

        for number, old in followed.masked.items():
            if (new := table.names.get(number)) and is_masked(old) and not is_masked(new):
                raise TableBlocked(
                    table.name, f"the masked column {old} of {table.name} is now {new}; add it to `fields`"
                )
        followed.masked = {number: name for number, name in table.names.items() if is_masked(name)}
        if followed.masked or followed.known:
            followed.known.update(table.names.values())

    def envelope(self, table: SourceTable) -> Envelope:
        """Returns the `Envelope`, which converts the table's snapshot rows to records in Debezium's
        format."""
        return self._envelope(table.name, table.columns, self._masking)

    def envelope_at_change(
        self, table: SourceTable, replica_identity: bytes, columns: list[Column], txid: int
    ) -> Envelope | None:
        """Returns the `Envelope` that converts streamed changes to records, for the `columns` that the table
        had at their time.

        Returns None if the table's key at that time is unknown. A new snapshot then replaces these changes.
        """
        followed = self._position.tables[table.name]
        key = _key_at_change(table, followed.key, replica_identity, columns, txid)
        if key != followed.key:
            self.mark_stale(table.name, "its key has changed")
        if key is None and self._settings.snapshot != "never":
            return None
        followed.key = key = key or []
        required = {column.name for column in table.columns if not column.nullable}
        columns = [
            column._replace(
                key=key.index(column.name) + 1 if column.name in key else 0,
                nullable=column.name not in required,
                left_out=column.name in table.left_out and column.name not in key,
            )
            for column in columns
        ]
        return self._streamed_envelope(table.name, columns, followed.known)

    def envelope_of_departed(self, relation: Relation, followed: FollowedTable | None) -> Envelope:
        """Returns the `Envelope` for the changes of a table that the catalog no longer has.

        Raises SourceStopped if its key differs from that of its earlier records.
        """
        identity = [column.name for column in relation.columns if column.identity]
        if followed is None:
            key = [] if relation.replica_identity == b"f" else identity
        elif set(followed.key) <= set(identity):
            key = followed.key
        else:
            raise SourceStopped("its key has changed")
        columns = [
            column._replace(key=key.index(column.name) + 1 if column.name in key else 0, nullable=True)
            for column in relation.columns
        ]
        return self._streamed_envelope(relation.name, columns, followed.known if followed else set())

    def _streamed_envelope(self, name: str, columns: list[Column], known: set[str]) -> Envelope:
        # Mask columns that the catalog never showed: a migration may have briefly renamed a masked one.
        masking = self._masking
        strange = [each.name for each in columns if each.name not in known and not each.left_out]
        if known and strange:
            masking = Masking([*self._transforms, _mask_of([*map(pointer_to, strange)])])
        return self._envelope(name, columns, masking)

    def _envelope(self, name: str, columns: list[Column], masking: Masking) -> Envelope:
        settings, rows = self._settings, self._catalog.ask(TYPES_QUERY, [each.type_oid for each in columns])
        prefix, types = settings.topic_prefix or self._name, self.dropped_types | types_of(rows)
        return Envelope(prefix, settings.database, *parts_of(name), columns, types, masking)


def _key_at_change(
    table: SourceTable, last: list[str], replica_identity: bytes, columns: list[Column], txid: int
) -> list[str] | None:
    """Infers which columns formed a table's key when the transaction `txid` changed it.

    `last` is the key of the previous change.
    """
    identity = [column.name for column in columns if column.identity]
    made_by = table.constraint[1]
    after_migration = not made_by or 0 < (txid - made_by) % (1 << 32) < 1 << 31
    candidates = (table.key, last) if after_migration else (last, table.key)
    if identity and replica_identity == b"d":  # The stream gives the key's columns, but not their order.
        return next((key for key in candidates if set(key) == set(identity)), identity)
    if identity and replica_identity == b"i":
        return next((key for key in candidates if key and set(key) <= set(identity)), identity)
    return next((key for key in candidates if set(key) <= {column.name for column in columns}), None)


def _names(tables: Iterable[SourceTable]) -> list[str]:
    return [column.name for table in tables for column in table.columns]


def _mask_of(fields: list[str]) -> dict[str, Any]:
    return {"type": "MaskField", "config": {"fields": fields}}
