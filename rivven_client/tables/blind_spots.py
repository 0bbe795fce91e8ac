"""Warns of what a statement asks for, but cannot see in a topic's records.

A warning about a field appears only if the statement reads that field, or something that contains it.
"""

from __future__ import annotations

from collections.abc import Iterator

from rivven_client.tables.column_uses import Uses
from rivven_client.tables.columns import Path
from rivven_client.tables.record_signs import Position
from rivven_client.tables.syntax import Node, nodes
from rivven_client.tables.topic import TopicTable


class BlindSpots:
    """Create it before the statement's tree is rewritten. Its warnings are final once the result is read."""

    def __init__(self, table: TopicTable, uses: Uses, tree: Node) -> None:
        self._table = table
        # The fields of a table that is only described are not read.
        self._is_starred = table.topic.lower() in uses.starred and not uses.describes
        self._names = uses.names
        references = [node["column_names"] for node in nodes(tree) if "column_names" in node]
        references += [[name] for node in nodes(tree) for name in node.get("using_columns", ())]
        self._spellings = {name for reference in references for name in reference}
        self._whole = {reference[-1].lower() for reference in references}
        """The names of what the statement reads with all its contents: `b` in `a.b`, but not `a`."""

    def warnings(self) -> list[str]:
        reasons = (
            *self._open_transactions(),
            *self._sealed_fields(),
            *self._unknown_schemas(),
            *self._doubtful_schemas(),
            *self._misfits(),
            *self._other_spellings(),
            *self._change_events(),
        )
        return [f"{self._table.topic}: {reason}" for reason in reasons]

    def _reads(self, field: Path) -> bool:
        """Whether the statement reads this field of the values. The empty path is any part of a value."""
        roots = self._table.roots
        if ("value",) in roots:
            return self._reads_column(("value",))
        if not field:
            return any(self._reads_column(root) for root in roots if root[0] == "value")
        root = "value", field[0]
        if root not in roots or not self._reads_column(root):
            return False
        column, *inner = (name.lower() for name in (roots[root][0], *field[1:]))
        is_named = not inner or inner[-1] in self._names
        return self._is_starred or is_named or not self._whole.isdisjoint((column, *inner))

    def _reads_column(self, root: Path) -> bool:
        return self._is_starred or self._table.roots[root][0].lower() in self._names

    def _open_transactions(self) -> Iterator[str]:
        if held_back := self._table.held_back:
            number, offsets = min(held_back.items())
            others = f" (and {len(held_back) - 1:,} more)" if len(held_back) > 1 else ""
            yield (
                f"an open transaction ends the answer at offset {offsets.start} of partition {number}"
                f"{others}, and hides all later records, committed ones too; ask again when it has ended"
            )

    def _sealed_fields(self) -> Iterator[str]:
        for field, position in self._table.signs.sealed.items():
            # Without `raw`, a value that is sealed as a whole is counted as left out.
            if self._reads(field) and (field or self._table.options.raw):
                yield (
                    f"{_shown(field)} is sealed by its producer, first at {_located(position)}; "
                    "the query sees only ciphertext there"
                )

    def _misfits(self) -> Iterator[str]:
        for path in sorted(self._table.signs.misfits):
            is_value = path[0] == "value"
            if self._reads(path[1:]) if is_value else self._reads_column(path[:1]):
                yield (
                    f"{_shown(path[1:] if is_value else (f'_{path[0]}', *path[1:]))} has values that its "
                    "column cannot hold, and is NULL there; `rivven consume --decode` shows them"
                )

    def _unknown_schemas(self) -> Iterator[str]:
        """A scan counts such records as left out. But DESCRIBE has none, nor has a refused statement."""
        table = self._table
        if table.count and not table.left_out.undecodable:
            yield from (f"its columns lack those of {reason}" for reason in table.unknown_schemas[:1])

    def _doubtful_schemas(self) -> Iterator[str]:
        table = self._table
        for part, schemas in table.schemas_used.items():
            is_read = self._reads(()) if part == "value" else self._reads_column(("key",))
            for schema_id, schema in schemas.items() if is_read else ():
                if schema.in_doubt:
                    yield (
                        f"schema id {schema_id} of its {part}s has different schemas in several contexts, "
                        "so fields may be mixed up; name their context with the option `context`"
                    )
                if schema.encrypts:
                    yield (
                        f"schema {schema_id} of its {part}s has a rule that encrypts fields; "
                        "the query sees only ciphertext there"
                    )

    def _other_spellings(self) -> Iterator[str]:
        """SQL ignores case, so the name of a field whose column got a number finds another column."""
        table = self._table
        columns = {name.lower(): name for name in table.schema.names}
        written = {name.lower() for name in self._spellings}
        for root, (numbered, _) in table.roots.items():
            field = root[-1]
            found = columns.get(field.lower())
            if len(root) == 1 or found in (None, numbered) or numbered.lower() in written:
                continue
            spellings = {name for name in self._spellings if name.lower() == field.lower()}
            if field in spellings or spellings - {found}:
                yield (
                    f"SQL reads the name {_shown((field,))} as the column {_shown((found,))}; "
                    f"the field that is spelt so is the column {_shown((numbered,))}"
                )

    def _change_events(self) -> Iterator[str]:
        signs = self._table.signs
        if signs.truncation is not None and self._table.options.latest_per_key:
            yield (
                f"its table was truncated at {_located(signs.truncation)}, "
                "but the latest record of each key still includes the rows from before"
            )
        for field, position in signs.unsent.items():
            if self._reads(field):
                yield (
                    f"{_shown(field)} has a placeholder for a large value that an update left unchanged, "
                    f"first at {_located(position)}; an earlier record of that key has the value"
                )


def _located(position: Position) -> str:
    return "partition {}, offset {}".format(*position)


def _shown(field: Path) -> str:
    """Producers choose the names of fields, so unusual ones are escaped and cut."""
    names = (name if name.isidentifier() and name.isascii() else ascii(name) for name in field)
    return ".".join(name[:100] for name in names) or "the value"
