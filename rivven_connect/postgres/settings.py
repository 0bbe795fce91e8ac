"""The `config` section of a `postgres-cdc` source. Parsing it does not import the database driver."""

from __future__ import annotations

import re
from typing import Annotated, Any, Literal

from msgspec import Meta, Struct
from msgspec.structs import replace

from rivven_connect.postgres.names import NAME_BYTES_MAX, is_pattern, matches
from rivven_keys.secret_reference import SecretReference


class SourceStopped(Exception):
    """The source cannot continue until an operator acts. The message is one line that says what to do."""

    def __init__(self, line: str) -> None:
        super().__init__(line.replace("\n", "\\n").replace("\r", "\\r"))  # Table names may contain newlines.


class TableStopped(SourceStopped):
    """One table cannot be followed. The source stops only if it has no other table (`stopped_tables`)."""

    def __init__(self, table: str, line: str) -> None:
        super().__init__(line)
        self.table = table


class TableBlocked(TableStopped):
    """A table's changes cannot be written now, but could be once an operator has acted.

    With `snapshot: never` nothing would replace them, so the whole source stops and keeps its position.
    """


class NewRunNeeded(Exception):
    """Restarts the source from its stored position, although nothing has failed."""


class PostgresTls(Struct, frozen=True, forbid_unknown_fields=True):
    """How the connections to the database are protected. The modes are those of libpq."""

    mode: Literal["verify-full", "verify-ca", "require", "prefer", "disable"] = "verify-full"
    ca_path: str | None = None
    cert_path: str | None = None
    key_path: str | None = None

    def __post_init__(self) -> None:
        if self.mode == "verify-ca" and not self.ca_path:
            raise ValueError("verify-ca needs ca_path: anybody can get a certificate from a public authority")
        if bool(self.cert_path) != bool(self.key_path):
            raise ValueError("cert_path and key_path go together")


class PostgresSettings(Struct, frozen=True, forbid_unknown_fields=True):
    """The settings of a source: the database to connect to, and the tables to capture."""

    host: str | tuple[str, ...]
    database: str
    user: str
    tables: Annotated[tuple[str, ...], Meta(min_length=1)]
    port: Annotated[int, Meta(ge=1, le=65535)] = 5432
    password: SecretReference | None = None
    tls: PostgresTls = PostgresTls()
    exclude_tables: tuple[str, ...] = ()
    topic_prefix: str | None = None
    topics: dict[str, str] = {}
    slot: str | None = None
    publication: str | None = None
    snapshot: Literal["initial", "chunked", "never"] = "initial"
    resnapshot: dict[str, Any] = {}
    skip_truncates: bool = False
    skip_bad_rows: tuple[str, ...] = ()
    transaction_timeout_secs: Annotated[int, Meta(ge=2, le=86_400)] = 600

    def __post_init__(self) -> None:
        if not 1 <= len(self.hosts) <= 16:
            raise ValueError("host must list 1 to 16 servers")
        for host, port in map(self.address_of, self.hosts):
            # libpq treats commas as a list of hosts, and uses no TLS on a Unix socket.
            local = host.startswith("/") and self.tls.mode == "disable"
            if not (local or re.fullmatch(r"[\w.:%-]+", host)) or not 1 <= port <= 65535:
                raise ValueError(
                    "host must be a name or address with an optional :PORT, or a list of them; a socket's "
                    "directory needs tls.mode: disable"
                )
        if not self.database or not self.user:
            raise ValueError("database and user must not be empty")
        for key in ("tables", "exclude_tables", "skip_bad_rows", "resnapshot", "topics"):
            try:
                patterns = [table for table in getattr(self, key) if is_pattern(table)]
            except ValueError as error:
                raise ValueError(f"{key}: {error}") from None
            if patterns and key == "topics":
                raise ValueError("topics takes names of tables, and no patterns")
        if not all(re.fullmatch(r"[a-zA-Z0-9._-]{1,249}", topic) for topic in self.topics.values()):
            raise ValueError("topics must be 1 to 249 letters, digits, dots, hyphens and underscores")
        if self.publication is not None and (
            "\0" in self.publication or not 0 < len(self.publication.encode()) <= NAME_BYTES_MAX
        ):
            raise ValueError(f"publication must be a name of 1 to {NAME_BYTES_MAX} bytes")
        if self.slot is not None and not re.fullmatch(r"[a-z0-9_]{1,63}", self.slot):
            raise ValueError("slot must be 1 to 63 small letters, digits and underscores")
        if self.topic_prefix is not None and not re.fullmatch(r"[a-zA-Z0-9._-]{1,120}", self.topic_prefix):
            raise ValueError("topic_prefix must be 1 to 120 letters, digits, dots, hyphens and underscores")

    @property
    def hosts(self) -> tuple[str, ...]:
        return (self.host,) if isinstance(self.host, str) else self.host

    def address_of(self, host: str) -> tuple[str, int]:
        """Splits one of `hosts` into name and port. An IPv6 address needs brackets before a port."""
        found = re.fullmatch(r"(?:\[(.+)\]|([^:/]+))(?::([0-9]{1,5}))?", host)
        return (found[1] or found[2], int(found[3] or self.port)) if found else (host, self.port)

    def at(self, host: str) -> PostgresSettings:
        """Returns these settings with only one of `hosts`, as a connection needs them."""
        return replace(self, host=host)

    def names_outright(self, table: str) -> bool:
        """Whether `tables` has this table's name, and not merely a pattern that matches it."""
        return matches((entry for entry in self.tables if not is_pattern(entry)), table)

    def selects(self, table: str) -> bool:
        if self.names_outright(table):
            return True
        return matches(self.tables, table) and not matches(self.exclude_tables, table)

    def request_for(self, table: str) -> str | None:
        """Returns the label of the first `resnapshot` entry that matches the table, or None."""
        return next((str(label) for entry, label in self.resnapshot.items() if matches([entry], table)), None)

    def slot_of(self, source: str) -> str:
        plain = "".join(letter if letter.isascii() and letter.isalnum() else "_" for letter in source.lower())
        return self.slot or f"rivven_{plain}"[:NAME_BYTES_MAX]

    def publication_of(self, source: str) -> str:
        return self.publication or self.slot_of(source)
