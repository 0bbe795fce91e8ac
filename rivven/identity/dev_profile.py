"""The client files of the development profile: everything a Kafka client needs to connect, owner-only.

    <data_dir>/dev/client.properties        librdkafka's names (kcat -F, confluent-kafka, the rivven CLI)
    <data_dir>/dev/client-java.properties   the Java client's names (--command-config)
    <data_dir>/dev/admin.properties         where the Admin API is; the rivven CLI reads it beside the others

The first two hold the admin password: the server itself keeps only verifiers. They are written before the
password is shown, and rewritten only where the server's address or the directory has changed.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from rivven.core.private_files import PrivateFileError, read_private, write_private
from rivven.core.schema_registry_install_check import has_registry_extra
from rivven.identity.first_admin import FirstAdmin
from rivven_shared.extras import how_to_install
from rivven_shared.java_properties import escape_value

DEV_DIRECTORY = "dev"
CLIENT_FILE = "client.properties"
JAVA_CLIENT_FILE = "client-java.properties"
ADMIN_FILE = "admin.properties"
"""The Admin API's URL has a separate file, because librdkafka refuses unknown keys."""
AUTHORITY_FILE = "ca.crt"
MECHANISM = "SCRAM-SHA-256"

_ADDRESS_KEY = "bootstrap.servers"
_DEMO_DIRECTORY = "demo"
"""The folder below `DEV_DIRECTORY` in which `rivven demo` keeps the client files of its users."""


def write_client_files(directory: Path, admin: FirstAdmin, bootstrap_servers: str, ca_path: Path) -> None:
    """Write the development client files for librdkafka and for Java. `bootstrap_servers` is ``host:port``.
    Raises OSError, or ValueError for a path that cannot be written in such a file.
    """
    files = client_files(admin.name, admin.password, bootstrap_servers, str(ca_path.resolve()))
    for name, content in files.items():
        write_private(directory / name, content)


def client_files(user: str, password: str, bootstrap_servers: str, authority: str) -> dict[str, bytes]:
    """The content of the client files by their names. Raises ValueError as `write_client_files` does."""
    if not authority.isprintable():
        raise ValueError(f"the path {authority!r} cannot be written into a client file")
    common = [
        (_ADDRESS_KEY, bootstrap_servers),
        ("security.protocol", "SASL_SSL"),
        ("sasl.mechanism", MECHANISM),
    ]
    plain = [
        *common,
        ("sasl.username", user),
        ("sasl.password", password),
        ("ssl.ca.location", authority),
    ]
    java = [
        *common,
        ("sasl.jaas.config", _jaas(user, password)),
        ("ssl.truststore.type", "PEM"),
        ("ssl.truststore.location", authority),
    ]
    return {
        CLIENT_FILE: _format_properties(plain).encode(),
        JAVA_CLIENT_FILE: _format_properties((key, escape_value(value)) for key, value in java).encode(),
    }


def stored_password(directory: Path) -> str | None:
    """The password in the client file of `directory`, if there is one. Raises PrivateFileError."""
    for line in (read_private(directory / CLIENT_FILE) or b"").decode(errors="replace").splitlines():
        key, _, value = line.partition("=")
        if key == "sasl.password":
            return value
    return None


def write_admin_file(directory: Path, url: str) -> None:
    """Record the current URL of the Admin API. An empty `url` means that there is none to record. Raises
    OSError or PrivateFileError."""
    path = directory / ADMIN_FILE
    if url:
        write_private(path, _format_properties([("admin.url", url)]).encode())
        _update_demo_files(directory, "admin.url", url)
    else:
        path.unlink(missing_ok=True)


def update_address(directory: Path, bootstrap_servers: str) -> None:
    """Update the server's address in the existing files, and the CA's path if the directory was moved or
    copied. Everything else in them is kept.

    Raises OSError or PrivateFileError.
    """
    authority = str(directory.resolve() / AUTHORITY_FILE)
    settings = {
        CLIENT_FILE: ("ssl.ca.location=", authority),
        JAVA_CLIENT_FILE: ("ssl.truststore.location=", escape_value(authority)),
    }
    for name, (prefix, here) in settings.items():
        content = read_private(directory / name)
        if content is None:
            continue
        lines = content.decode("utf-8", errors="surrogateescape").splitlines()
        updated = list(lines)
        for number, line in enumerate(lines):
            if line.startswith(f"{_ADDRESS_KEY}="):
                updated[number] = f"{_ADDRESS_KEY}={bootstrap_servers}"
            elif line.startswith(prefix) and line.endswith(f"/{directory.name}/{AUTHORITY_FILE}"):
                updated[number] = prefix + here
        if updated != lines:
            text = "\n".join(updated) + "\n"
            write_private(directory / name, text.encode("utf-8", errors="surrogateescape"))
    _update_demo_files(directory, _ADDRESS_KEY, bootstrap_servers)


def _update_demo_files(directory: Path, key: str, value: str) -> None:
    """Gives a setting a new value in those client files of `rivven demo` that have the setting."""
    start = f"{key}=".encode()
    for path in (directory / _DEMO_DIRECTORY).glob("*.properties"):
        with suppress(OSError, PrivateFileError):  # A file of the demo is no reason to refuse a start.
            lines = (read_private(path) or b"").splitlines()
            updated = [start + value.encode() if line.startswith(start) else line for line in lines]
            if updated != lines:
                write_private(path, b"\n".join(updated) + b"\n")


def first_start_lines(
    directory: Path, admin: FirstAdmin, bootstrap_servers: str, command: str = "rivven"
) -> list[str]:
    """Returns the lines printed at the first development start. `command` invokes the CLI."""
    client, java = _display_path(directory / CLIENT_FILE), _display_path(directory / JAVA_CLIENT_FILE)
    command = f"{command} --command-config {client}"  # A default profile would win over this file.
    return [
        "First start: made a certificate authority, a server certificate and a user for development.",
        "",
        f"    address   {bootstrap_servers}   (SASL_SSL, {MECHANISM})",
        f"    user      {admin.name}",
        f"    password  {admin.password}   (shown once; clients find it in {client})",
        "",
        "Ready to paste into another terminal:",
        "",
        f"    {command} topic create hello",
        f"    {command} produce hello 'first message'",
        f"    {command} consume hello --from-beginning --exit-at-end",
        f"    kcat -F {client} -L",
        f"    kafka-topics.sh --bootstrap-server {bootstrap_servers} --command-config {java} --list",
    ]


def later_start_lines(directory: Path, bootstrap_servers: str) -> list[str]:
    """The lines that later starts show: the server's address and where to find the password."""
    client = _display_path(directory / CLIENT_FILE)
    return [f"Development server on {bootstrap_servers} (SASL_SSL, {MECHANISM}); its login is in {client}."]


def console_lines(directory: Path, url: str, user: str) -> list[str]:
    """Returns the lines that show the URLs of the console and schema registry, and how to log in."""
    if has_registry_extra():
        registry = f"Schema registry: {url.removesuffix('/console')}/registry (the same login and authority)."
    else:
        registry = f"Schemas need the extra `registry`: {how_to_install('registry')}"
    return [
        "",
        f"Console: {url} (log in as {user}, with sasl.password of {_display_path(directory / CLIENT_FILE)}).",
        "A browser warns about its certificate, which is signed by"
        f" {_display_path(directory / AUTHORITY_FILE)}.",
        registry,
    ]


def rest_line(url: str) -> str:
    """Returns the line that shows where to store and read records over HTTP."""
    return f"Records over HTTP: POST or GET {url}/topics/TOPIC/records (the same login, or a token)."


def cluster_start_lines(directory: Path, bootstrap_servers: str, command: str) -> list[str]:
    """Returns the lines printed at every start of a development cluster."""
    client = _display_path(directory / CLIENT_FILE)
    command = f"{command} --command-config {client}"  # A default profile would win over this file.
    return [
        f"Development cluster on {bootstrap_servers} (SASL_SSL, {MECHANISM}).",
        f"Its login is in {client}. Kill a node to see what happens; Ctrl-C ends all.",
        "",
        f"    {command} cluster status",
        f"    {command} topic create hello",
        f"    kcat -F {client} -L",
    ]


def _format_properties(pairs: Iterable[tuple[str, str]]) -> str:
    return "".join(f"{key}={value}\n" for key, value in pairs)


def _jaas(user: str, password: str) -> str:
    def quoted(text: str) -> str:
        return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'

    return (
        "org.apache.kafka.common.security.scram.ScramLoginModule required "
        f"username={quoted(user)} password={quoted(password)};"
    )


def _display_path(path: Path) -> str:
    """Returns the shell-quoted path, relative if it is below the working directory."""
    try:
        path = path.resolve().relative_to(Path.cwd())
    except ValueError:
        pass
    return shlex.quote(str(path))
