"""Notes: the labels that say what a set of `rivven apply` lists without having created it. Pure.

A resource has at most one owner, but several sets may list it. So a note's name includes the set's:
`STATE:REALM:SET:VALUES:KIND:NAME`. It is stored as an ownership label in the state `claimed`. Every release
keeps such a label, and none prunes by it.

| state | meaning |
|---|---|
| `listed` | The set's files list or imply the resource. No other set prunes it. |
| `left` | A user or right has left the files, and stays. The set warns of it until it runs with `--prune`. |

A note outlives its resource, because the files still list it. Only an apply of its set removes it.
"""

from __future__ import annotations

from typing import NamedTuple

LISTED, LEFT = "listed", "left"


class Note(NamedTuple):
    state: str
    set: str
    resource: str
    """The name of the resource's own label, `KIND:REALM:NAME`."""
    values: str = ""
    """What the set wants, as `KEY=DIGEST,...`. It has no colon."""

    @property
    def label(self) -> str:
        kind, realm, name = self.resource.split(":", 2)
        return f"{self.state}:{realm}:{self.set}:{self.values}:{kind}:{name}"


def parse_note(label: str) -> Note | None:
    """Returns the note that a label's name holds, or None for any other label."""
    parts = label.split(":", 5)
    if parts[0] not in (LISTED, LEFT) or len(parts) < 6:
        return None
    state, realm, set_name, values, kind, name = parts
    return Note(state, set_name, f"{kind}:{realm}:{name}", values)
