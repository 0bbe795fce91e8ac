"""Tables that the replication stream shows, but the last reading of the catalog does not.

The catalog shows the present, and the stream the past. So a change may belong to a table that is

- *new*: it is selected now. The run ends before its position passes the change, and the next one follows
  the table. Its snapshot has the change, or with `snapshot: never` the stream replays it.
- *departed*: it was selected at the change, but has been dropped or renamed since. No snapshot can read it,
  so its changes are written as the stream describes them.
- neither. The change is passed over, and `SourcePosition.passed_oid` remembers that.

The stream has only what the publication had at the time. `may_lack_first_changes` says whether that was all.
"""

from __future__ import annotations

from time import monotonic, sleep

from rivven_connect.postgres.database import Database
from rivven_connect.postgres.names import name_of
from rivven_connect.postgres.source_table import SourceTable

_VISIBLE_S = 5
"""How long to wait until the catalog shows a streamed transaction. It may itself be waiting for the source,
if PostgreSQL counts that as a synchronous standby."""

_NAME = """
select nspname, relname, not relispartition and nspname <> 'information_schema'
from pg_class c join pg_namespace n on n.oid = relnamespace where c.oid = %s
"""

_IS_RUNNING = """
select (%s - txid_snapshot_xmax(s)) & 4294967295 < 2147483648
    or exists (select from txid_snapshot_xip(s) running where running & 4294967295 = %s)
from txid_current_snapshot() s
"""

# Nothing updates the link between a table and its row type, so its `xmin` is the table's creation.
# A table that was unlogged for a while, and so unpublished, has a new file.
_ALWAYS_PUBLISHED = """
select 1 from pg_class c join pg_depend born on born.classid = 'pg_type'::regclass and born.objid = reltype
    and born.refclassid = 'pg_class'::regclass, pg_publication p
where c.oid = %s and pubname = %s and relfilenode in (0, c.oid) and age(p.xmin) > age(born.xmin)
    and (puballtables or {})
"""

_BY_SCHEMA = """exists (
    select from pg_publication_namespace n join pg_depend d on d.classid = 'pg_class'::regclass
        and d.objid = c.oid and d.refclassid = 'pg_namespace'::regclass and d.refobjid = pnnspid
    where pnpubid = p.oid and d.xmin = born.xmin and age(n.xmin) > age(born.xmin))"""


def wait_until_visible(catalog: Database, txid: int) -> bool:
    """Waits until other sessions see a streamed transaction, and returns whether they do.

    The stream has a commit first, by as long as a synchronous standby takes.
    """
    began = monotonic()
    while catalog.ask(_IS_RUNNING, txid, txid)[0][0]:
        if monotonic() - began > _VISIBLE_S:
            return False
        sleep(0.02)
    return True


def present_name(catalog: Database, oid: int) -> tuple[str | None, bool]:
    """Returns a table's name, or None if it was dropped, and whether a pattern can match it."""
    rows = catalog.ask(_NAME, oid)
    return (name_of(*rows[0][:2]), rows[0][2]) if rows else (None, False)


def has_partitioned_tables(catalog: Database) -> bool:
    return bool(catalog.ask("select 1 from pg_partitioned_table limit 1"))


def may_lack_first_changes(catalog: Database, table: SourceTable, publication: str, passed_oid: int) -> bool:
    """Whether a table that was just found, and is published now, may have rows that the stream omits."""
    query = _ALWAYS_PUBLISHED.format(_BY_SCHEMA if catalog.version >= 15 else "false")
    if table.oid > passed_oid and catalog.ask(query, table.oid, publication):
        return False
    files = {oid: leaf.file for oid, leaf in table.leaves.items()}
    return catalog.empty_relations(files) != files.keys()
