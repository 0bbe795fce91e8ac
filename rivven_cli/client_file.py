"""`--client-file`: writes the settings with which a Kafka client connects as a new user or API token.

The file has only names that its client knows, and no comments, so that any loader can read it. Commands that
are given the file ask the broker for the address of the Admin API.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import click

from rivven_cli.current_addresses import with_current_servers
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import warn
from rivven_cli.session import CliSession
from rivven_client.profile import ADMIN_FILE, Profile, ProfileError, read_pairs
from rivven_shared.file_owners import why_failed
from rivven_shared.java_properties import escape_value
from rivven_shared.token_text import TOKEN_USER

LIBRDKAFKA, JAVA = "librdkafka", "java"
SCRAM = ("SCRAM-SHA-256", "SCRAM-SHA-512")
_HOST_NAME_CHECK = "ssl.endpoint.identification.algorithm"
_CERTIFICATE = re.compile(r"-----BEGIN ((?:TRUSTED )?CERTIFICATE)-----[^-]+-----END \1-----")


def client_file_options[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds --client-file and --client-format to a command."""
    path = click.option(
        "--client-file",
        type=click.Path(path_type=Path, dir_okay=False),
        metavar="PATH",
        help="Write a Kafka client's settings, with the secret, to this new private file.",
    )
    client = click.option(
        "--client-format",
        type=click.Choice((LIBRDKAFKA, JAVA), case_sensitive=False),
        help="The client that reads that file; librdkafka by default.",
    )
    return path(client(command))


class ClientFile:
    """A client file that is reserved before the user or token exists, and filled afterwards."""

    def __init__(self, session: CliSession, path: Path, client: str) -> None:
        self.path = path
        self._session = session
        self._client = client
        self._operator = with_current_servers(session.connection.profile, session.timeout_s / 3)
        self._settings = _connection_settings(self._operator, client)
        self._reserved: dict[Path, int] = {}
        """The open descriptors of the files that are created, and are not yet complete."""
        self._contents: dict[Path, str] = {}
        self.failure: CommandFailed | None = None
        """Why `write` has failed. The command then shows the secret, and `reserving` raises this."""

    def reserve(self) -> None:
        self._create_empty(self.path)
        if self._client == LIBRDKAFKA and "ssl.ca.pem" in self._settings:
            # A value in librdkafka's files cannot have several lines, and kcat cuts a long line in two.
            self._reserve_ca_file(self._settings.pop("ssl.ca.pem"))

    def set_user(self, name: str, password: str, mechanisms: Sequence[str]) -> None:
        """Call it before the user is created. Raises UsageError if the file cannot hold the password."""
        realm = self._session.find_realm(kafka_first=True)
        self._set_login(self._choose_mechanism(mechanisms), f"{name}@{realm}" if realm else name, password)

    def check_token(self) -> None:
        """Call it before a token is created. Raises UsageError if no Kafka client could use it."""
        realm = self._session.find_realm()
        if realm and "/" not in realm:
            raise click.UsageError(
                f"A token for all of tenant {realm} opens no Kafka connection: add --namespace NAME."
            )
        self._set_login(self._choose_mechanism(SCRAM), "token", "secret")  # This checks the other values.

    def set_token(self, token_id: str, text: str, scram_password: str) -> None:
        mechanism = self._choose_mechanism(SCRAM)
        if mechanism == "PLAIN":
            self._set_login(mechanism, "token", text)
        else:
            self._set_login(mechanism, TOKEN_USER + token_id, scram_password)

    def write(self) -> bool:
        """Fills the file, and returns whether that has succeeded."""
        try:
            for path, descriptor in self._reserved.items():
                with open(descriptor, "w", encoding="utf-8", closefd=False) as file:
                    file.write(self._contents[path])
                os.fsync(descriptor)
        except OSError as error:
            reason = f"{self.path} is not written: {why_failed(error)}"
            self.failure = CommandFailed(reason, "the credentials are valid: write the file by hand")
            return False
        while self._reserved:
            os.close(self._reserved.popitem()[1])
        for doubt in self._find_doubts():
            warn(f"warning: {self.path}: {doubt}")
        return True

    def remove_incomplete(self) -> None:
        for path, descriptor in self._reserved.items():
            os.close(descriptor)
            path.unlink(missing_ok=True)

    def _reserve_ca_file(self, certificates: str) -> None:
        ca_file = self.path.with_name(f"{self.path.name}.ca.crt")
        self._settings["ssl.ca.location"] = os.path.abspath(ca_file)
        if _is_own_copy(ca_file, certificates):
            return
        self._create_empty(ca_file)
        self._contents[ca_file] = certificates
        with suppress(OSError):  # Some file systems have no modes.
            os.fchmod(self._reserved[ca_file], 0o644)

    def _create_empty(self, path: Path) -> None:
        try:
            self._reserved[path] = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        except FileExistsError:
            hint = "nothing was changed: give --client-file the name of a new file"
            raise CommandFailed(f"{path} exists already", hint, Exit.EXISTS) from None
        except OSError as error:
            raise CommandFailed(f"{path}: {why_failed(error)}", "nothing was changed") from None

    def _choose_mechanism(self, stored: Sequence[str]) -> str:
        """Prefers the operator's mechanism, because the listener is known to offer it."""
        own = self._operator.mechanism
        return own if own in (*stored, "PLAIN") and _uses_sasl(self._operator) else stored[0]

    def _set_login(self, mechanism: str, user: str, password: str) -> None:
        self._settings |= {"sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": password}
        format_settings = _format_for_java if self._client == JAVA else _format_for_librdkafka
        self._contents[self.path] = format_settings(self._settings)

    def _find_doubts(self) -> Iterator[str]:
        """Yields the reasons for which the file may not work, although the operator's own settings do."""
        operator, mechanism = self._operator, self._settings["sasl.mechanism"]
        if not _uses_sasl(operator):
            yield f"you connect without SASL, so set bootstrap.servers to a listener that offers {mechanism}"
        elif operator.settings.keys() & {"ssl.certificate.location", "ssl.certificate.pem"}:
            yield "it has no client certificate, so add one if the listener requires it"
        elif mechanism != operator.mechanism:
            yield f"you connect with {operator.mechanism}, so check that the listener offers {mechanism}"
        beside = self.path.with_name(ADMIN_FILE)
        with suppress(ProfileError):
            if beside.is_file() and "admin.token" in read_pairs(beside):
                yield f"while it is beside {beside}, commands use that file's admin.token at the Admin API"


@contextmanager
def reserving(session: CliSession, path: Path | None, client: str | None) -> Iterator[ClientFile | None]:
    """Creates the file of --client-file empty, and removes it again unless the block writes it."""
    if path is None:
        if client is not None:
            raise click.UsageError("--client-format needs --client-file.")
        yield None
        return
    if str(path) == "-":
        raise click.UsageError("--client-file takes the name of a new file, not standard output.")
    file = ClientFile(session, path, client or LIBRDKAFKA)
    try:
        file.reserve()
        yield file
    finally:
        file.remove_incomplete()
    if file.failure is not None:
        raise file.failure


def _uses_sasl(profile: Profile) -> bool:
    return profile.settings.get("security.protocol", "").upper().startswith("SASL_")


def _connection_settings(operator: Profile, client: str) -> dict[str, str]:
    """Returns the brokers and the trust of the operator's profile, and none of its credentials."""
    own = operator.settings
    if not operator.uses_tls:
        return {"bootstrap.servers": operator.servers, "security.protocol": "SASL_PLAINTEXT"}
    settings = {"bootstrap.servers": operator.servers, "security.protocol": "SASL_SSL"}
    location = own.get("ssl.ca.location", "probe")  # With `probe`, librdkafka looks for the system's CAs.
    if own.get("ssl.ca.pem"):
        settings["ssl.ca.pem"] = own["ssl.ca.pem"]
    elif location != "probe":
        if client == JAVA and os.path.isdir(location):
            raise click.UsageError(f"Java cannot read CAs from the directory {location}: name a PEM file.")
        if certificates := _read_private_cas(Path(location)):
            settings["ssl.ca.pem"] = certificates
        else:
            settings["ssl.ca.location"] = os.path.abspath(location)
    if own.get(_HOST_NAME_CHECK, "").lower() == "none":
        settings[_HOST_NAME_CHECK] = "none"
    return settings


def _read_private_cas(path: Path) -> str:
    """Returns the certificates of a file that other users cannot read, such as a profile's, or else "".

    A public file, such as the system's bundle, is not copied, so that its updates reach the client.
    """
    try:
        if not path.is_file() or _is_public(path):
            return ""
        text = path.read_text(encoding="ascii", errors="replace")
    except OSError:
        return ""  # The connection reports it.
    # The file may also hold a key, which must not get into the copy.
    return "".join(f"{found[0]}\n" for found in _CERTIFICATE.finditer(text))


def _is_public(file: Path) -> bool:
    folders = (*Path(os.path.abspath(file)).parents, *file.resolve().parents)
    reachable = all(folder.stat().st_mode & stat.S_IXOTH for folder in folders)
    return reachable and bool(file.stat().st_mode & stat.S_IROTH)


def _is_own_copy(path: Path, text: str) -> bool:
    """A link or another user's file does not count, because somebody else could change what is trusted."""
    try:
        status = path.lstat()
        is_own = stat.S_ISREG(status.st_mode) and status.st_uid == os.geteuid()
        return is_own and path.read_bytes() == text.encode()
    except OSError:
        return False


def _format_for_librdkafka(settings: dict[str, str]) -> str:
    for name, value in settings.items():
        # Its files have no escapes, and their readers trim values or continue lines.
        if not value.isprintable() or value != value.strip() or value.endswith("\\"):
            raise click.UsageError(
                f"A file for librdkafka cannot hold this {name}, which has a control character, a space at"
                " one end, or a final backslash."
            )
    return "".join(f"{name}={value}\n" for name, value in settings.items())


def _format_for_java(settings: dict[str, str]) -> str:
    from rivven_client.other_clients import settings_for

    java = settings_for(JAVA, Profile("client file", settings))
    if _HOST_NAME_CHECK in settings:
        java[_HOST_NAME_CHECK] = ""
    return "".join(f"{name}={escape_value(value)}\n" for name, value in java.items())
