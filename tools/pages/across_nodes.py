"""The table of the keys that must be equal on all nodes. `tools/write_docs.py` writes it."""

from __future__ import annotations

from rivven.config.node_consistency import CONTENT, EQUAL, OWN


def across_nodes_table() -> str:
    table = "| section | the same value | the same content | each node's own |\n|---|---|---|---|\n"
    for section in sorted({*EQUAL, *CONTENT, *OWN}):
        names = (column.get(section, "").split() for column in (EQUAL, CONTENT, OWN))
        cells = (", ".join(f"`{name}`" for name in each) or "-" for each in names)
        table += f"| {f'`{section}`' if section else 'the top level'} | {' | '.join(cells)} |\n"
    return table
