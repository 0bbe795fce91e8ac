"""The files of a development cluster. All nodes share one authority, certificate, secret and first user.

<directory>/dev/          certificates and client files, as a development server has them, and the secret
<directory>/node-N/       a data directory
<directory>/node-N.yaml   its configuration, which every run writes anew
"""

from __future__ import annotations

import fcntl
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import yaml

from rivven.app.first_start import init, rivven_command
from rivven.app.raft_engine import require_engine
from rivven.clock import SystemClock
from rivven.config.development import development_settings
from rivven.config.load import validate
from rivven.core.private_files import PrivateFileError, make_private_directory, write_private
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.identity import dev_profile
from rivven.identity.first_admin import DEV_ADMIN
from rivven.peers.secret import new_secret
from rivven.tls.dev_pki import ensure_dev_pki
from rivven_shared.gitignore import make_ignored_directory

_SECRET = "cluster-secret"  # noqa: S105 - the name of a file


@contextmanager
def dev_cluster(directory: Path, size: int | None, port: int) -> Iterator[tuple[list[Path], list[str]]]:
    """Lock and prepare the directory. Yields the data directories and lines to show. Raises StartFailed."""
    require_engine()
    directory = directory.resolve()
    existing = max((int(path.name[-1]) for path in directory.glob("node-[1-9]")), default=0)
    size = size or len(list(directory.glob("node-[1-9].yaml"))) or 3
    if size < existing:
        raise StartFailed(
            f"the development cluster in {directory} has {existing} nodes, and cannot shrink",
            "remove the directory to begin anew",
            ExitCode.USAGE,
        )
    ports = {node: port + 10 * (node - 1) for node in range(1, size + 1)}
    with ExitStack() as held:
        try:
            make_private_directory(directory)
            fcntl.flock(held.enter_context((directory / "lock").open("a")), fcntl.LOCK_EX | fcntl.LOCK_NB)
            lines = _prepare_cluster_directory(directory, ports, first=not existing)
        except BlockingIOError:
            hint = "end that one, or give --data-dir and --port"
            raise StartFailed(
                f"a cluster runs in {directory} already", hint, ExitCode.DATA_DIRECTORY
            ) from None
        except (OSError, ValueError, PrivateFileError) as error:
            hint = "check that you may write to the data directory"
            raise StartFailed(f"cannot prepare the cluster: {error}", hint, ExitCode.DATA_DIRECTORY) from None
        yield [directory / f"node-{node}" for node in ports], lines


def _prepare_cluster_directory(directory: Path, ports: dict[int, int], *, first: bool) -> list[str]:
    shared = directory / dev_profile.DEV_DIRECTORY
    make_ignored_directory(shared)
    make_private_directory(shared)
    authority = ensure_dev_pki(shared, SystemClock().now_ms()).ca_path
    if not (shared / _SECRET).exists():
        write_private(shared / _SECRET, new_secret().encode())
    for node in ports:
        write_private(
            directory / f"node-{node}.yaml", yaml.safe_dump(_node_settings(directory, node, ports)).encode()
        )
    servers = ",".join(f"127.0.0.1:{port}" for port in ports.values())
    dev_profile.write_admin_file(shared, ",".join(f"https://127.0.0.1:{port + 2}" for port in ports.values()))
    if first:
        # The founder's directory appears last, so that an interrupted first run is repeated.
        draft = directory / "founder"
        shutil.rmtree(draft, ignore_errors=True)
        admin = init(
            validate(_node_settings(directory, 1, ports) | {"data_dir": str(draft)}, "node 1"), DEV_ADMIN
        )
        dev_profile.write_client_files(shared, admin, servers, authority)
        draft.rename(directory / "node-1")
    dev_profile.update_address(shared, servers)
    url = f"https://127.0.0.1:{ports[1] + 2}"
    return [
        *dev_profile.cluster_start_lines(shared, servers, rivven_command()),
        *dev_profile.console_lines(shared, f"{url}/console", DEV_ADMIN),
        dev_profile.rest_line(f"{url}/rest"),
    ]


def _node_settings(directory: Path, node: int, ports: dict[int, int]) -> dict[str, Any]:
    port = ports[node]
    return development_settings(directory, port=port, ipv6=False) | {
        "data_dir": str(directory / f"node-{node}"),
        "node": {"id": node},
        "admin": {"bind": f"127.0.0.1:{port + 2}"},
        "metrics": {"bind": "127.0.0.1:0"},
        "cluster": {
            "listener": {"bind": f"127.0.0.1:{port + 1}"},
            "secret": f"file:{directory / dev_profile.DEV_DIRECTORY / _SECRET}",
            "join": [f"127.0.0.1:{other + 1}" for other in ports.values()],
        },
    }
