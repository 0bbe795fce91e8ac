"""A table as PostgreSQL's catalog describes it, and whether its key and replica identity are fit. Pure."""

from __future__ import annotations

from typing import NamedTuple

from rivven_connect.postgres.names import parts_of, quoted
from rivven_connect.postgres.settings import TableStopped
from rivven_connect.postgres.values import Column


class Harmful(TableStopped):
    """Publishing this table would make PostgreSQL refuse the application's UPDATE and DELETE on it."""


class Leaf(NamedTuple):
    """A relation that stores rows: the table itself, or one of its partitions."""

    file: int
    """The relation's `relfilenode`, which changes when the relation is truncated or rewritten."""
    altered_by: int
    """The id of the transaction that last changed the relation's row in `pg_class`."""
    links: list[int]
    """The ids of the transactions that attached this partition and its ancestors."""
    commands: list[int]
    """For each transaction that attached this partition or an ancestor (`links`), PostgreSQL's command id
    (`cmin`) of that statement."""
    altered_at: int
    """The command id of the statement, within `altered_by`, that last changed the row in `pg_class`."""


class KeyIndex(NamedTuple):
    primary: bool
    identity: bool
    immediate: bool
    columns: list[str]


class Relation(NamedTuple):
    oid: int
    sql: str
    kind: str
    persistence: str
    identity: str
    leaf: Leaf
    indexes: list[KeyIndex]
    generated: dict[str, str]
    """The generated columns by name: `s` for a stored column, and `v` for a virtual one."""
    toast: int
    attributes: str | None


class UserTypes(NamedTuple):
    """The enums and composite types of a table, whose definitions decide how its stored values read."""

    parts: dict[int, dict[int, str]]
    """For each enum type, a version of each of its labels, by the label's OID.

    A composite type has a single entry, 0, for all its attributes.
    """
    labels: dict[int, set[str]]
    """The labels of each column type that is an enum, or a domain over one."""


class SourceTable(NamedTuple):
    """A captured table, as PostgreSQL's catalog describes it."""

    name: str
    oid: int
    partitioned: bool
    leaves: dict[int, Leaf]
    columns: list[Column]
    """The columns that appear in records. A generated column is included only if it is in the key."""
    names: dict[int, str]
    """The names of `columns` by their `attnum`, which stays the same when a column is renamed."""
    left_out: list[str]
    """The generated columns that are omitted from records, because they are not in the key."""
    generated_identity: bool
    """Whether the table's replica identity has generated columns, which the publication must then publish."""
    constraint: tuple[int, int]
    """The primary key's OID, which changes with a key column's type, and the transaction that created it."""
    children: list[str]
    """The tables that inherit from this table. Unlike partitions, they are captured as separate tables."""
    ancestors: dict[str, int]
    """The OIDs of the partitioned tables above this table, by name."""
    toast: int
    """The OID of the TOAST table, if any. A rewrite by ALTER TABLE changes it, and VACUUM FULL does not."""
    attributes: str
    """A fingerprint of the table's columns, which changes whenever a column is added or altered, or the
    TOAST table changes."""
    types: UserTypes
    lacking_identity: list[str]
    """The partitions that lack the table's replica identity, which ALTER TABLE does not pass on to them."""

    @property
    def sql(self) -> str:
        return ("" if self.partitioned else "only ") + ".".join(map(quoted, parts_of(self.name)))

    @property
    def key(self) -> list[str]:
        return [column.name for column in sorted(self.columns, key=lambda column: column.key) if column.key]


def key_of(table: str, root: Relation, version: int) -> list[str]:
    """Returns the columns of the primary key, or else of the replica identity index. Raises TableStopped."""
    fault = None
    for index in sorted(root.indexes, reverse=True):
        if not index.immediate:
            fault = "is deferrable, so two rows can hold one key for a while; make it NOT DEFERRABLE"
        elif version < 18 and (generated := [name for name in index.columns if name in root.generated]):
            fault = (
                f"has the generated column {generated[0]}, which PostgreSQL streams only from version 18 on; "
                "choose another primary key"
            )
        else:
            return index.columns
    if fault:
        # A deferrable primary key is no replica identity.
        harmful = root.identity == "d" and not all(index.immediate for index in root.indexes)
        raise (Harmful if harmful else TableStopped)(
            table,
            f"the key of {root.sql} {fault}, or key the records by a unique index on ordinary NOT NULL "
            f"columns: ALTER TABLE {root.sql} REPLICA IDENTITY USING INDEX ...",
        )
    return []


def identity_of(table: str, leaf: Relation, key: list[str], version: int) -> list[str]:
    """Checks a relation's replica identity, and returns its generated columns. Raises TableStopped."""
    if leaf.kind != "r":
        raise TableStopped(
            table,
            f"{leaf.sql} is a foreign partition of {table}, and PostgreSQL streams none of its changes; "
            "detach it, or list the other partitions in `tables`",
        )
    if leaf.persistence != "p":
        raise TableStopped(
            table,
            f"{leaf.sql} is unlogged, so PostgreSQL streams none of its changes; leave {table} out, or run: "
            f"ALTER TABLE {leaf.sql} SET LOGGED",
        )
    columns = list(leaf.generated)
    # The identity is FULL (f), the primary key (d), an index (i) or nothing (n). Unless it is FULL, a delete
    # carries only its columns, so they must include the records' key.
    if leaf.identity != "f":
        chosen = (each for each in leaf.indexes if {"d": each.primary, "i": each.identity}.get(leaf.identity))
        columns = next((each.columns for each in chosen if each.immediate), [])
        if not columns or not set(key) <= set(columns):
            line = (
                f"{leaf.sql} has no replica identity that holds its key, and PostgreSQL refuses UPDATE and "
                "DELETE on a published table without one; give it a primary key as its identity, or "
                f"run ALTER TABLE {leaf.sql} REPLICA IDENTITY FULL"
            )
            raise TableStopped(table, line) if columns else Harmful(table, line)
        if not key:
            raise TableStopped(
                table,
                f"{table} has no key, so its records need the whole old rows of its partitions; give it a "
                f"primary key, or run: ALTER TABLE {leaf.sql} REPLICA IDENTITY FULL",
            )
    if virtual := [name for name in columns if leaf.generated.get(name) == "v"]:
        raise Harmful(
            table,
            f"the replica identity of {leaf.sql} has the virtual column {virtual[0]}, and PostgreSQL refuses "
            "UPDATE and DELETE on such a table once it is published; give it a primary key, and run: "
            f"ALTER TABLE {leaf.sql} REPLICA IDENTITY DEFAULT",
        )
    return [name for name in columns if name in leaf.generated and version >= 18]
