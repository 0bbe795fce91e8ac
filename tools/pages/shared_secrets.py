"""The tables of shared secrets and of what else a disk holds. `tools/write_docs.py` writes them."""

from __future__ import annotations

from rivven.keys.secret_list import EXPOSED, SHARED

_AFTER_LEAK = {"always": "rotates it", "on request": "only with `--also`", "never": "only names it"}


def shared_secrets_table() -> str:
    table = "| secret | a thief can | `rotate-shared` | cost of a rotation | left to do |\n"
    table += "|---|---|---|---|---|\n"
    for each in SHARED:
        cells = f"`{each.name}`", each.risk, _AFTER_LEAK[each.after_leak], each.cost, each.remains or "-"
        table += f"| {' | '.join(cells)} |\n"
    return table


def exposed_table() -> str:
    rows = "".join(f"| {each.what} | {each.remedy} |\n" for each in EXPOSED)
    return f"| the thief has | what to do |\n|---|---|\n{rows}"
