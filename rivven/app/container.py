"""Creates the files of the container profile (`config.container`) before its broker starts.

    <private>/       certificates, keys, the cluster's secret, and the login of commands in the container
    <clients>/       ca.crt, and the client files for other containers
    <clients>/host/  the client files for the host

The clients' folder is a copy that every start writes anew. It holds the password and no key. Its files are
readable by all, because containers run as any user: whoever mounts the folder is meant to log in.

Data without the profile's mark (`container_marker`) is that of a configured broker, whose file is
missing. That broker must not come up with other settings, and no empty one may take its place.
"""

from __future__ import annotations

import fcntl
from pathlib import Path

from rivven.app.container_data_marker import MARK_NAME, container_marker_path
from rivven.app.first_start import init_dev_admin, make_dev_certificates, served_hosts
from rivven.app.missing_data_check import require_data
from rivven.app.raft_engine import require_engine
from rivven.clock import SystemClock
from rivven.config.container import HOST_VARIABLE, SECRET_FILE, ContainerProfile
from rivven.config.listeners import ListenerConfig
from rivven.config.value_types import Address
from rivven.core.private_files import (
    PrivateFileError,
    make_private_directory,
    write_for_service,
    write_private,
)
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.identity import dev_profile
from rivven.identity.dev_profile import (
    ADMIN_FILE,
    AUTHORITY_FILE,
    CLIENT_FILE,
    JAVA_CLIENT_FILE,
)
from rivven.identity.first_admin import DEV_ADMIN
from rivven.log.files import OsFiles
from rivven.log.identity import IDENTITY_NAME, LOCK_NAME, DirectoryRefused, lock_directory
from rivven.peers.secret import new_secret
from rivven.tls.dev_pki import covered_hosts
from rivven_shared.gitignore import make_ignored_directory

_HOST_FOLDER = "host"


def prepare_volume(profile: ContainerProfile, volume: Path) -> list[str]:
    """Makes what is missing or outdated, and returns the lines to show. Raises StartFailed.

    `volume` is the working directory, where a configured broker may have kept its data.
    """
    _refuse_configured_data(profile, volume)
    require_data(profile.config)
    if profile.config.cluster is not None:
        require_engine()
    try:
        make_ignored_directory(profile.private)
        make_private_directory(profile.private)
        with (profile.private / "lock").open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # The nodes of a cluster start together.
            _refuse_running_broker(profile.config.data_dir)
            _make_private_files(profile)
            if profile.is_first:
                _make_clients_folder(profile)
    except (OSError, ValueError, PrivateFileError) as error:
        raise StartFailed(
            f"cannot make the files of the development broker: {error}",
            f"the container's user must be able to write to {profile.private.parent} and {profile.clients}:"
            " mount named volumes there",
            ExitCode.DATA_DIRECTORY,
        ) from None
    return _start_lines(profile)


def _refuse_configured_data(profile: ContainerProfile, volume: Path) -> None:
    identities = [profile.config.data_dir / IDENTITY_NAME, profile.private.parent / IDENTITY_NAME]
    for depth in range(3):
        identities += volume.glob("*/" * depth + IDENTITY_NAME)
    for identity in filter(Path.exists, identities):
        directory = identity.parent
        if not container_marker_path(directory).is_file():
            raise StartFailed(
                f"{directory} holds the data of a broker that has a configuration file, or ran with --dev",
                f"mount that file and remove {HOST_VARIABLE}, or use another volume; nothing was changed",
                ExitCode.CONFIG,
            )


def _refuse_running_broker(data_dir: Path) -> None:
    """A second container on the volume cannot start, and must not replace the first one's authority."""
    if not (data_dir / LOCK_NAME).exists():
        return
    try:
        lock_directory(OsFiles(), str(data_dir)).release()
    except DirectoryRefused as error:
        raise StartFailed(error.message, error.hint, ExitCode.DATA_DIRECTORY) from None


def _make_private_files(profile: ContainerProfile) -> None:
    config, private = profile.config, profile.private
    write_private(private / MARK_NAME, b"")
    make_dev_certificates(private, SystemClock(), _certificate_hosts(profile))
    if config.cluster is not None and not (private / SECRET_FILE).exists():
        write_private(private / SECRET_FILE, new_secret().encode())
    if not profile.is_first:
        return
    servers = _bootstrap_servers(profile, profile.command_listener)
    # The Admin API's file is written last, so an interrupted first start is repeated.
    if not (private / ADMIN_FILE).exists():
        init_dev_admin(config, private, servers)
    dev_profile.update_address(private, servers)
    hosts = _node_hosts(profile, profile.command_listener)
    write_private(private / ADMIN_FILE, _admin_file(profile, hosts))


def _certificate_hosts(profile: ContainerProfile) -> set[str]:
    """Only the first node changes the names: that replaces the authority, which only it gives to clients."""
    if not profile.is_first and (existing := covered_hosts(profile.private)):
        return existing
    return served_hosts(profile.config) | set(profile.nodes)


def _make_clients_folder(profile: ContainerProfile) -> None:
    folder = profile.clients
    folder.mkdir(parents=True, exist_ok=True)
    if not any(folder.iterdir()):  # People copy it into their project.
        _write_public_file(folder / ".gitignore", b"*\n")
    _write_public_file(folder / AUTHORITY_FILE, (profile.private / AUTHORITY_FILE).read_bytes())
    _write_client_files(
        profile, folder, profile.container_listener, _node_hosts(profile, profile.container_listener), folder
    )
    # Where the host keeps its copy is unknown, so its files name the authority by a relative path.
    host = profile.host_listener.advertised_address.host
    (folder / _HOST_FOLDER).mkdir(exist_ok=True)
    _write_client_files(profile, folder / _HOST_FOLDER, profile.host_listener, [host], Path(folder.name))


def _write_client_files(
    profile: ContainerProfile, folder: Path, listener: ListenerConfig, hosts: list[str], seen_as: Path
) -> None:
    """Writes the files for the clients of one listener, who see the clients' folder as `seen_as`."""
    servers = ",".join(str(Address(host, listener.advertised_address.port)) for host in hosts)
    if listener.uses_sasl:
        password = _password(profile)
        files = dev_profile.client_files(DEV_ADMIN, password, servers, str(seen_as / AUTHORITY_FILE))
    else:
        plain = f"bootstrap.servers={servers}\nsecurity.protocol=PLAINTEXT\n".encode()
        files = {CLIENT_FILE: plain, JAVA_CLIENT_FILE: plain}
    files[ADMIN_FILE] = _admin_file(profile, hosts)
    for name, content in files.items():
        _write_public_file(folder / name, content)


def _password(profile: ContainerProfile) -> str:
    password = dev_profile.stored_password(profile.private)
    if password is None:
        raise StartFailed(
            f"{profile.private / CLIENT_FILE} is missing or has no password, so clients cannot get theirs",
            f"restore the file. For a single broker, run the image once with: server reset-password --user"
            f" {DEV_ADMIN}",
            ExitCode.NO_CREDENTIALS,
        )
    return password


def _write_public_file(path: Path, content: bytes) -> None:
    write_for_service(path, content, public=True)


def _node_hosts(profile: ContainerProfile, listener: ListenerConfig) -> list[str]:
    """The hosts of all nodes on a listener for containers. This is called on the first node."""
    return [listener.advertised_address.host, *profile.nodes[1:]]


def _bootstrap_servers(profile: ContainerProfile, listener: ListenerConfig) -> str:
    port = listener.advertised_address.port
    return ",".join(str(Address(host, port)) for host in _node_hosts(profile, listener))


def _admin_urls(profile: ContainerProfile, hosts: list[str]) -> list[str]:
    admin = profile.config.admin
    if admin is None or not admin.enabled:
        return []
    ports = [admin.address.port] * len(profile.nodes)
    if profile.admin_ports:
        ports[1:] = profile.admin_ports[1:]
    # The host's files name only the first node.
    return [f"https://{Address(host, port)}" for host, port in zip(hosts, ports, strict=False)]


def _admin_file(profile: ContainerProfile, hosts: list[str]) -> bytes:
    return f"admin.url={','.join(_admin_urls(profile, hosts))}\n".encode()


def _start_lines(profile: ContainerProfile) -> list[str]:
    """Says where to connect. The password is left out, because a container's log is often collected."""
    host = profile.host_listener.advertised_address
    lines = [
        f"Development broker in a container ({profile.host_listener.protocol.upper()}).",
        f"    from other containers  {profile.container_listener.advertised_address}",
        f"    from the host          {host}",
    ]
    if profile.is_first:
        lines.append(f"    client files           {profile.clients}, for the host in {_HOST_FOLDER}/")
        for url in _admin_urls(profile, [host.host]):
            lines.append(f"    console                {url}/console")
        lines.append(
            f"    login                  {DEV_ADMIN}, with sasl.password of {profile.private / CLIENT_FILE}"
        )
    return lines
