"""Handles the streamed changes of tables that a run does not follow. `new_tables` has the terms."""

from __future__ import annotations

from collections.abc import Callable

from rivven.telemetry.logs import get_logger
from rivven_connect.masking import Unwritable
from rivven_connect.postgres.checks import Findings, own_topics, spelling_of, topic_of_table
from rivven_connect.postgres.database import Database
from rivven_connect.postgres.new_tables import has_partitioned_tables, present_name, wait_until_visible
from rivven_connect.postgres.outbox import FollowedTable, Outbox, SourcePosition, TableTopics
from rivven_connect.postgres.settings import NewRunNeeded, PostgresSettings, SourceStopped
from rivven_connect.postgres.stopped_tables import MISSED, StoppedTables
from rivven_connect.postgres.stream import Relation
from rivven_connect.postgres.tables import FollowedTables
from rivven_connect.postgres.writer import TableWriter

_log = get_logger("rivven.connect")


class UnfollowedChanges:
    """The tables of one run that are stopped, new, departed or not selected.

    `open_topic(table, topic)` creates a table's topic, and raises SourceStopped if it is unusable.
    """

    def __init__(
        self,
        name: str,
        settings: PostgresSettings,
        *,
        masks: bool,
        catalog: Database,
        outbox: Outbox,
        position: SourcePosition,
        followed: FollowedTables,
        stopped: StoppedTables,
        open_topic: Callable[[str, str], TableTopics],
    ) -> None:
        self._name, self._settings, self._masks = name, settings, masks
        self._catalog, self._outbox, self._position = catalog, outbox, position
        self._followed, self._stopped, self._open_topic = followed, stopped, open_topic
        self._relations: dict[int, Relation] = {}
        self._writers: dict[int, tuple[TableWriter | None, FollowedTable | None]] = {}
        """By OID, the writer of a departed table, and the stored state of a table that was followed."""
        self._warned: set[int] = set()

    def announce(self, oid: int, relation: Relation) -> None:
        self._relations[oid] = relation
        self._writers.pop(oid, None)

    def writer_for(self, oid: int, commit: int, txid: int, found: Findings) -> TableWriter | None:
        """Returns a change's writer, or None if it is passed over. Raises NewRunNeeded for a new table."""
        if oid not in self._writers:
            stored = next((each for each in self._position.tables.values() if each.oid == oid), None)
            self._writers[oid] = self._writer(oid, txid, found, stored), stored
        writer, stored = self._writers[oid]
        if stored is not None and commit < stored.lsn:  # Its snapshot has this change.
            return None
        if writer is None:
            self._position.passed_oid = max(self._position.passed_oid, oid)
            if stored is not None:
                stored.stale = MISSED
        return writer

    def _writer(
        self, oid: int, txid: int, found: Findings, stored: FollowedTable | None
    ) -> TableWriter | None:
        settings, relation = self._settings, self._relations[oid]
        was_selected = settings.selects(relation.name)
        if was_selected and not wait_until_visible(self._catalog, txid):
            return None
        now, fits_patterns = present_name(self._catalog, oid)
        if now is not None and fits_patterns and settings.selects(now):
            if now in found.stopped:
                return None
            raise NewRunNeeded
        if now == relation.name or not was_selected:
            return None
        if relation.name in found.stopped and stored is not None:
            return None
        line = f"{relation.name} was dropped or renamed before the source read its changes"
        try:
            writer = self._departed_writer(relation, found, stored)
        except (SourceStopped, Unwritable) as fault:
            self._warn(oid, f"{line}, and they are missing from its topic: {fault}")
            return None
        if stored is None:
            self._warn(oid, f"{line}; {writer.topics.rows} gets those that were published, and no snapshot")
        return writer

    def _departed_writer(
        self, relation: Relation, found: Findings, stored: FollowedTable | None
    ) -> TableWriter:
        """Raises SourceStopped or Unwritable if writing the changes could spoil a topic or leak a value."""
        name, settings = relation.name, self._settings
        topic = topic_of_table(self._name, settings, name)
        taken = [*found.topics.values(), *own_topics(self._name, settings)]
        taken += [topic_of_table(self._name, settings, each) for each in found.stopped]
        if spelling_of(topic) in map(spelling_of, taken):
            raise SourceStopped(f"{topic} now belongs to another table")
        if name in self._stopped.held:
            raise SourceStopped(self._stopped.held[name])
        if stored is None:
            self._check_unseen_table()
        elif stored.stale or not stored.complete:
            raise SourceStopped("it needed a snapshot")
        envelope = self._followed.envelope_of_departed(relation, stored)
        return TableWriter(envelope, self._open_topic(name, topic), self._outbox)

    def _check_unseen_table(self) -> None:
        """Raises SourceStopped if only the catalog could tell whether a table's values may be written."""
        publication = self._catalog.publication(self._settings.publication_of(self._name))
        if publication is None or (self._masks and publication.generated):
            raise SourceStopped("a generated column may hold the value of a masked one")
        if not publication.via_root and (
            self._settings.exclude_tables or has_partitioned_tables(self._catalog)
        ):
            raise SourceStopped(
                "it may have been a partition; give the publication publish_via_partition_root = true"
            )

    def _warn(self, oid: int, line: str) -> None:
        if oid not in self._warned:
            self._warned.add(oid)
            _log.warning(line)
