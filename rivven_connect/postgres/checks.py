"""Checks that a source can capture its tables without harming the database. The checks are read-only."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from rivven_connect.masking import Masking
from rivven_connect.postgres.database import Database, SourceTable
from rivven_connect.postgres.envelope import topic_of
from rivven_connect.postgres.names import is_pattern, matches, name_of, parts_of, quoted
from rivven_connect.postgres.settings import PostgresSettings, SourceStopped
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


def check_database(name: str, settings: PostgresSettings, masking: Masking, database: Database) -> Findings:
    """Checks the server, tables and publication, without the broker. Raises SourceStopped, psycopg2.Error."""
    _check_server(database)
    names, warnings = _selected_tables(settings, database)
    tables = [database.table(each) for each in names]
    for table in tables:
        _check_inheritance(table, names, settings)
        if settings.snapshot != "never":
            database.check_readable(table)
        warnings += _partition_warnings(table)
    warnings += sync_standby_warnings(database)
    for key in ("resnapshot", "skip_bad_rows"):
        warnings += [
            f"{entry} in `{key}` is none of the source's tables"
            for entry in getattr(settings, key)
            if not any(matches([entry], each) for each in names)
        ]
    if unknown := masking.unknown_fields(column.name for table in tables for column in table.columns):
        raise SourceStopped(f"MaskField names {', '.join(unknown)}, which no table has; correct `fields`")
    topics = _topics(name, settings, names)
    return Findings(tables, topics, *_check_publication(name, settings, tables, database), warnings)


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
            raise SourceStopped(
                f"{child} inherits from {table.name}, whose topic would lack its rows; add it to `tables` "
                "for a topic of its own, or to `exclude_tables`"
            )
    for ancestor in table.ancestors:
        if ancestor in names:
            raise SourceStopped(
                f"{table.name} is a partition of {ancestor}, whose topic gets its changes; take one of them "
                "out of `tables`"
            )


def _topics(name: str, settings: PostgresSettings, names: list[str]) -> dict[str, str]:
    given = {name_of(*parts_of(table)): topic for table, topic in settings.topics.items()}
    for table in given.keys() - names:
        raise SourceStopped(f"`topics` names {table}, which the source does not follow; take it out")
    prefix = settings.topic_prefix or name
    topics = {table: given.get(table) or topic_of(prefix, *parts_of(table)) for table in names}
    own = (f"{prefix}.skipped", f"connect.{name}.position")
    owners = {topic.replace(".", "_"): "the source itself" for topic in own}
    for table, topic in topics.items():
        # The broker, like Kafka, refuses two topic names that differ only in dots and underscores.
        if (other := owners.setdefault(topic.replace(".", "_"), table)) != table:
            raise SourceStopped(
                f"the topic {topic} of {table} collides with that of {other}; give {table} another topic "
                "in `topics`"
            )
    return topics


def _check_publication(
    name: str, settings: PostgresSettings, tables: list[SourceTable], database: Database
) -> tuple[bool, bool, bool]:
    """Returns whether the publication exists, and whether the source must set its options and its tables."""
    publication, own = settings.publication_of(name), settings.publication is None
    found = database.publication(publication)
    if found is None:
        if not database.may_publish(tables, create=True):
            raise _publish_denied_error(database.publication_sql(publication, tables, exists=False))
        return False, False, True
    lacking = [
        table
        for table in tables
        if not found.publishes(truncates=not settings.skip_truncates)
        or (table.partitioned and not found.via_root)
        or (table.generated_identity and not found.generated)
    ]
    if lacking and not (own and found.owned):
        raise SourceStopped(
            f"the publication {publication} lacks changes of {lacking[0].name}; let its owner run: "
            + database.publication_options_sql(publication)
        )
    # Publish generated columns, or a later migration could make the application's UPDATE fail.
    sets_options = bool(lacking) or (own and found.owned and database.version >= 18 and not found.generated)
    published = database.published_tables(publication, truncates=False) or {}
    missing = [table for table in tables if not published.get(table.name)]
    if missing and not own:
        table, alter = missing[0], f"alter publication {quoted(publication)}"
        if root := next((each for each in table.ancestors if each in published), None):
            raise SourceStopped(
                f"the publication {publication} publishes {table.name} as part of {root}; list that parent "
                "table in `tables`"
            )
        drop = f"{alter} drop table {table.sql}; " if table.name in published else ""
        raise SourceStopped(
            f"the publication {publication} lacks changes of {table.name}; let its owner run: "
            f"{drop}{alter} add table {table.sql}"
        )
    sets_tables = own and (bool(missing) or len(published) != len(tables))
    if sets_tables and not (found.owned and database.may_publish(tables, create=False)):
        raise _publish_denied_error(database.publication_sql(publication, tables, exists=True))
    return True, sets_options, sets_tables


def _publish_denied_error(statement: str) -> SourceStopped:
    return SourceStopped(f"the user may not publish; let the tables' owner run: {statement}")
