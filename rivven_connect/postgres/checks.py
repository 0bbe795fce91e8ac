"""Checks that a source can capture its tables without harming the database. The checks are read-only."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import NamedTuple

from rivven_connect.masking import Masking
from rivven_connect.postgres.database import Database, addition_sql
from rivven_connect.postgres.envelope import topic_of
from rivven_connect.postgres.names import is_pattern, matches, name_of, parts_of
from rivven_connect.postgres.settings import PostgresSettings, SourceStopped, TableStopped
from rivven_connect.postgres.source_table import SourceTable
from rivven_connect.postgres.standbys import sync_standby_warnings
from rivven_shared.listing import first_few

_PARTITIONS_NAMED = 20


class Findings(NamedTuple):
    """The tables that a source would capture, and the changes that it would make to the publication."""

    tables: list[SourceTable]
    topics: dict[str, str]
    """The topic of each table, by table name."""
    has_publication: bool
    sets_options: bool
    """Whether the source would alter the publication's options."""
    sets_tables: bool
    """Whether the source would create the publication, or alter its tables."""
    warnings: list[str]
    stopped: dict[str, str]
    """The selected tables that are left out of `tables` and `topics`, each with the reason."""
    to_publish: list[SourceTable]
    """The tables that the source's own publication should have: `tables`, and those that are only held."""


class _Selection:
    """The selected tables, from which the checks take out the unfit ones."""

    def __init__(self, settings: PostgresSettings, known: Collection[str]) -> None:
        self._settings, self._known = settings, known
        self.fit: dict[str, SourceTable] = {}
        self.stopped: dict[str, str] = {}

    def is_being_set_up(self, name: str) -> bool:
        """Whether an operator has just named this table, and so should get a refusal if it is unfit."""
        return name not in self._known and self._settings.names_outright(name)

    def stop(self, name: str, line: str) -> None:
        refusal = SourceStopped(line)
        if self.is_being_set_up(name):
            raise refusal
        self.fit.pop(name, None)
        self.stopped.setdefault(name, str(refusal))

    @contextmanager
    def checking(self) -> Iterator[None]:
        try:
            yield
        except TableStopped as fault:
            self.stop(fault.table, str(fault))

    def tables(self) -> list[SourceTable]:
        """Returns the fit tables. Raises SourceStopped if none is left."""
        if not self.fit:
            raise SourceStopped(next(iter(self.stopped.values())))
        return list(self.fit.values())


def check_database(
    name: str,
    settings: PostgresSettings,
    masking: Masking,
    database: Database,
    known: Mapping[str, Collection[str]] = {},
    held: Mapping[str, str] = {},
) -> Findings:
    """Checks the server, tables and publication, without the broker. Raises SourceStopped, psycopg2.Error.

    `known` has the tables that the source has followed, each with its masked columns. `held` has those that
    are stopped for a reason which the catalog does not show.
    """
    _check_server(database)
    names, warnings = _selected_tables(settings, database)
    selection = _Selection(settings, {*known, *held})
    for each in names:
        with selection.checking():
            table = database.table(each)
            _check_inheritance(table, names, settings)
            if settings.snapshot != "never":
                database.check_readable(table)
            warnings += _partition_warnings(table)
            selection.fit[each] = table
    warnings += sync_standby_warnings(database)
    for key in ("resnapshot", "skip_bad_rows", "topics"):
        warnings += [
            f"{entry} in `{key}` is none of the source's tables"
            for entry in getattr(settings, key)
            if not any(matches([entry], each) for each in names)
        ]
    columns = [column.name for table in selection.tables() for column in table.columns]
    for each in selection.stopped:
        columns += database.column_names(each) or known.get(each, ())
    if unknown := masking.unknown_fields(columns):
        raise SourceStopped(f"MaskField names {', '.join(unknown)}, which no table has; correct `fields`")
    # Of two tables with one topic, the one that already writes to it goes on.
    topics = _topics(name, settings, sorted(names, key=lambda each: each not in known), selection)
    publication = _check_publication(name, settings, selection, database, held)
    to_publish = selection.tables()
    for each in held.keys() & selection.fit.keys():
        selection.stop(each, held[each])
    topics = {each: topics[each] for each in selection.fit}
    return Findings(selection.tables(), topics, *publication, warnings, selection.stopped, to_publish)


def _partition_warnings(table: SourceTable) -> list[str]:
    """Returns warnings about a table whose partitions lack, or may come to lack, a replica identity."""
    warnings = []
    if table.partitioned and not table.key:
        warnings.append(
            f"{table.name} has no primary key: give each new partition REPLICA IDENTITY FULL, or "
            "PostgreSQL refuses UPDATE and DELETE on it"
        )
    if lacking := table.lacking_identity:
        warnings.append(
            f"the replica identity of {table.name} does not reach its partitions "
            f"{first_few(lacking, _PARTITIONS_NAMED)}, so their changes lack old values; set it "
            f"on each, or run for each: ALTER TABLE {lacking[0]} REPLICA IDENTITY FULL"
        )
    return warnings


def _check_server(database: Database) -> None:
    if database.version < 13:
        raise SourceStopped("the source needs PostgreSQL 13 or newer")
    if database.ask("show wal_level")[0][0] != "logical":
        raise SourceStopped("wal_level is not logical; set it, and restart the database")


def _selected_tables(settings: PostgresSettings, database: Database) -> tuple[list[str], list[str]]:
    """Returns the names of the tables that the settings select, and warnings about unmatched patterns."""
    names, warnings = [], []
    everything = database.table_names() if any(map(is_pattern, settings.tables)) else []
    for entry in settings.tables:
        if not is_pattern(entry):
            names.append(name_of(*parts_of(entry)))
        elif found := [each for each in everything if matches([entry], each)]:
            names += [each for each in found if not matches(settings.exclude_tables, each)]
        else:
            warnings.append(f"the pattern {entry} in `tables` matches no table")
    if not names:
        raise SourceStopped("no table matches `tables`; names are case sensitive")
    return list(dict.fromkeys(names)), warnings


def _check_inheritance(table: SourceTable, names: Collection[str], settings: PostgresSettings) -> None:
    for child in table.children:
        if child not in names and not matches(settings.exclude_tables, child):
            raise TableStopped(
                table.name,
                f"{child} inherits from {table.name}, whose topic would lack its rows; add it to `tables` "
                "for a topic of its own, or to `exclude_tables`",
            )
    for ancestor in table.ancestors:
        if ancestor in names:
            raise TableStopped(
                table.name,
                f"{table.name} is a partition of {ancestor}, whose topic gets its changes; take one of them "
                "out of `tables`",
            )


def _topics(name: str, settings: PostgresSettings, names: list[str], selection: _Selection) -> dict[str, str]:
    for table in (name_of(*parts_of(entry)) for entry in settings.topics):
        if not settings.selects(table):
            raise SourceStopped(f"`topics` names {table}, which the source does not follow; take it out")
    topics = {table: topic_of_table(name, settings, table) for table in names}
    owners = {spelling_of(topic): "the source itself" for topic in own_topics(name, settings)}
    for table, topic in topics.items():
        if (other := owners.setdefault(spelling_of(topic), table)) != table:
            line = f"the topic {topic} of {table} collides with that of {other}"
            selection.stop(table, f"{line}; give {table} another topic in `topics`")
    return topics


def topic_of_table(source: str, settings: PostgresSettings, table: str) -> str:
    given = (topic for entry, topic in settings.topics.items() if matches([entry], table))
    return next(given, None) or topic_of(settings.topic_prefix or source, *parts_of(table))


def own_topics(source: str, settings: PostgresSettings) -> tuple[str, str]:
    return f"{settings.topic_prefix or source}.skipped", f"connect.{source}.position"


def spelling_of(topic: str) -> str:
    """The broker, like Kafka, refuses two topic names that differ only in dots and underscores."""
    return topic.replace(".", "_")


def _check_publication(
    name: str, settings: PostgresSettings, selection: _Selection, database: Database, held: Collection[str]
) -> tuple[bool, bool, bool]:
    """Returns whether the publication exists, and whether the source must set its options and its tables."""
    publication, own = settings.publication_of(name), settings.publication is None
    found = database.publication(publication)
    if found is None:
        tables = selection.tables()
        foreign = [table for table in tables if not database.may_publish([table], create=True)]
        if foreign == tables or any(selection.is_being_set_up(table.name) for table in foreign):
            raise _publish_denied_error(database.publication_sql(publication, tables, exists=False))
        for table in foreign:
            selection.stop(table.name, _unpublished(publication, table, {}))
        return False, False, True
    lacking = [
        table
        for table in selection.tables()
        if not found.publishes(truncates=not settings.skip_truncates)
        or (table.partitioned and not found.via_root)
        or (table.generated_identity and not found.generated)
    ]
    may_alter = own and found.owned
    for table in () if may_alter else lacking:
        line = f"the publication {publication} lacks changes of {table.name}; let its owner run: "
        selection.stop(table.name, line + database.publication_options_sql(publication))
    # Publish generated columns, or a later migration could make the application's UPDATE fail.
    sets_options = may_alter and (bool(lacking) or (database.version >= 18 and not found.generated))
    published = database.published_tables(publication, truncates=False) or {}
    for table in selection.tables():
        if published.get(table.name) or (may_alter and database.may_publish([table], create=False)):
            continue
        if own and selection.is_being_set_up(table.name):
            lacked = [each for each in selection.tables() if not published.get(each.name)]
            additions = (addition_sql(publication, each, is_listed=each.name in published) for each in lacked)
            raise _publish_denied_error("; ".join(additions))
        selection.stop(table.name, _unpublished(publication, table, published))
    tables = selection.tables()
    missing = any(not published.get(table.name) for table in tables if table.name not in held)
    surplus = published.keys() - selection.fit.keys() - selection.stopped.keys()
    sets_tables = own and (missing or bool(surplus))
    if sets_tables and not found.owned:
        raise _publish_denied_error(database.publication_sql(publication, tables, exists=True))
    return True, sets_options, sets_tables


def _unpublished(publication: str, table: SourceTable, published: Collection[str]) -> str:
    """Says what to do for a table whose changes the publication lacks, if the source may not alter it."""
    if root := next((each for each in table.ancestors if each in published), None):
        return (
            f"the publication {publication} publishes {table.name} as part of {root}; list that parent "
            "table in `tables`"
        )
    addition = addition_sql(publication, table, is_listed=table.name in published)
    return f"the publication {publication} lacks changes of {table.name}; let its owner run: {addition}"


def _publish_denied_error(statement: str) -> SourceStopped:
    return SourceStopped(f"the user may not publish; let the tables' owner run: {statement}")
