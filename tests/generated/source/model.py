"""What the manual promises to the reader of a source's topic. It has no product code and no I/O.

Every row has two columns that no migration touches. `n` identifies it. `written` is the moment of its last
INSERT or UPDATE, on a clock that also dates migrations, masks and losses. The manual lets a record keep the
columns and the masks of values that it was written with, so `written` decides which of those it may have.
Its key, its values and their forms must be those of today. A column that it lacks counts as null.
"""

import base64
import json
import re
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from math import inf

EPOCH = datetime(1970, 1, 1)
MASKED = "****"
TOKEN_LENGTH = 26
REPLAY, FOLLOWER = "replay", "follower"
LACKS, KEEPS, DATED = "lacks", "keeps", "lacks columns of"


def json_form(value, kind):
    """A value of the SQL type `kind`, as "Types" in docs/reference/postgres.md has it."""
    size = [int(each) for each in re.findall(r"\d+", kind)]
    if value is None:
        return None
    if kind == "numeric":
        scale = -value.as_tuple().exponent
        return {"scale": scale, "value": _unscaled(value, scale)}
    if kind.startswith("numeric"):
        return _unscaled(value, size[1])
    if kind == "date":
        return (value - EPOCH.date()).days
    if kind.endswith("with time zone"):
        return value.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    if kind.startswith("time"):
        moment = value if isinstance(value, datetime) else datetime.combine(EPOCH, value)
        unit = timedelta(milliseconds=1) if size and size[0] <= 3 else timedelta(microseconds=1)
        return (moment - EPOCH) // unit
    return value


def _unscaled(value, scale):
    number = int(value.scaleb(scale))
    return base64.b64encode(number.to_bytes(number.bit_length() // 8 + 1, signed=True)).decode()


@dataclass
class Mask:
    """The source's `MaskField`, in force until the moment `until`."""

    fields: tuple = ()
    key: str = "token"
    domain: str = ""
    secret: int = 0
    until: float = inf

    def tokens(self, key):
        """The columns of this key that become tokens."""
        return [column for column in key if column in self.fields and self.key == "token"]


@dataclass
class Layout:
    """The columns that a table had until the moment `until`. Each has its name of today, or None."""

    columns: dict
    until: float = inf


@dataclass
class Table:
    name: str
    part: str
    """The name of its partition for zone 0, and the stem of its other names."""
    partitioned: bool
    layouts: list
    key: list = field(default_factory=list)
    """Empty for a table with REPLICA IDENTITY FULL and no primary key."""
    number: str = "k"
    """The current name of the column that keys most often have."""
    repair: str = ""
    """The statement that makes an unfit table fit."""
    followed: bool = False
    """Whether it is known to be in the publication, and in the source's position."""

    @property
    def sql(self):
        return '"' + self.name.replace('"', '""') + '"'

    @property
    def columns(self):
        return list(self.layouts[-1].columns)

    def alter_column(self, now, old, new):
        """Renames a column. Without `old` it adds one, and without `new` it drops one."""
        columns = [each for each in [*self.columns, new] if each not in (old, None)]
        self.layouts[-1].until = now
        for layout in self.layouts:
            for then, today in layout.columns.items():
                if old is not None and today == old:
                    layout.columns[then] = new
        self.layouts.append(Layout({each: each for each in columns}))
        self.key = [new if each == old else each for each in self.key]


class Copy:
    """What a sink makes of a topic: the last row of each key, and the rows without a key."""

    def __init__(self):
        self._keyed, self._keyless = {}, []

    def apply(self, key, value):
        event = json.loads(value or "{}")
        if event.get("op") == "t":
            self._keyed, self._keyless = {}, []
        elif key is None:
            if gone := [row for row in self._keyless if _is_version(row, event["before"])]:
                self._keyless.remove(gone[0])
            self._keyless += filter(None, [event["after"]])
        else:
            assert key.startswith(b'{"'), f"no table ever had the key {key!r}"
            self._keyed[key] = event.get("after")

    def records(self):
        keyed = [(json.loads(key), row) for key, row in self._keyed.items() if row]
        return keyed + [({}, row) for row in self._keyless]


def _is_version(row, other):
    return other is not None and (row["n"], row["written"]) == (other["n"], other["written"])


@dataclass(frozen=True)
class Difference:
    sink: str
    how: str
    row: dict
    key: dict | None = None

    def __str__(self):
        return f"the {self.sink} {self.how} {self.row}" + (f" under {self.key}" if self.key else "")


def differences(sink, copy, table, rows, masks):
    """The table's `rows` that the copy lacks, and the records that it keeps beside them."""
    lacking, found = {row["n"]: row for row in rows}, []
    for key, after in copy.records():
        row = lacking.get(after["n"])
        if row and _has_key(key, row, table, masks[-1]) and _has_values(after, row, table, masks):
            del lacking[row["n"]]
            if any(value is not None and column not in after for column, value in row.items()):
                found.append(Difference(sink, DATED, row))
        else:
            found.append(Difference(sink, KEEPS, after, key))
    return found + [Difference(sink, LACKS, row) for row in lacking.values()]


def _has_key(key, row, table, mask):
    tokens = mask.tokens(table.key)
    return list(key) == table.key and all(
        len(value) == TOKEN_LENGTH and value != row[column] if column in tokens else value == row[column]
        for column, value in key.items()
    )


def _has_values(after, row, table, masks):
    layouts = [each for each in table.layouts if each.until > row["written"]]
    possible = [each for each in masks if each.until > row["written"]]
    ever_masked = any(each.fields for each in masks)

    def fits(then, today):
        if today is None:
            return True
        if then != today and ever_masked:  # The source masks a name that it has never seen in the catalog.
            return True
        return any(after[then] == (MASKED if today in each.fields else row[today]) for each in possible)

    return any(
        after.keys() == layout.columns.keys() and all(fits(*names) for names in layout.columns.items())
        for layout in layouts
    )


@dataclass(frozen=True)
class Reason:
    """Why a topic may differ from its table. `words` must be in the line with which the source says so."""

    name: str
    words: str
    old_rows: tuple = ()
    """The only differences that it explains, in rows older than its cause. Empty if it explains all."""


_KEPT = ((REPLAY, KEEPS), (FOLLOWER, KEEPS))
EXPIRED = Reason(
    "records expired", r"expires .*retention\.ms|lost records", ((REPLAY, LACKS), (FOLLOWER, KEEPS))
)
TOPIC_DELETED = Reason("the topic was deleted", "new topic", ((FOLLOWER, KEEPS),))
TOPIC_USED = Reason("a topic with a chosen name had records", "could not delete", _KEPT)
NEW_COLUMN = Reason(
    "a column is newer than the records", "older records", ((REPLAY, DATED), (FOLLOWER, DATED))
)
UNFIT = Reason("the table is unfit", "replica identity|unlogged|deferrable")
READS_MASKED = Reason("the runner reads the topic masked", "(stops the table|could not delete).*mask")
NO_SNAPSHOT = Reason("`snapshot: never` forbids the repair", "resnapshot|keeps records")


@dataclass(frozen=True)
class Cause:
    """An event of the history that gives the source a reason."""

    reason: Reason
    moment: int
    line: int
    """The first line of the log that counts. A runner logs only once what goes on being true."""

    def explains(self, difference):
        limits = self.reason.old_rows
        is_old = difference.row["written"] < self.moment
        return not limits or (is_old and (difference.sink, difference.how) in limits)


@dataclass
class Topic:
    """It outlives its table, and the next table of that name gets it."""

    table: str
    name: str
    causes: list = field(default_factory=list)
    used: bool = False
    """Whether a table has had it."""
    exists: bool = False
    """Whether it is known to exist."""

    def is_named(self, line):
        spellings = (self.table, self.table.replace('"', '""'), self.name)
        return any(each in line for each in spellings)

    def admitted(self, causes, log):
        """The causes for which a warning or an error in the log names this table, and says why."""
        return [
            cause
            for cause in causes
            if any(
                re.search("WARN|ERROR", line) and self.is_named(line) and re.search(cause.reason.words, line)
                for line in log[cause.line :]
            )
        ]
