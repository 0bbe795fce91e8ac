"""The files of a node, and those of the first day apart from the certificate.

    node-N/install.sh       copies the rest into place on the node's host, and starts the service
    node-N/job.json         what the node must do besides: see `job`
    node-N/rivven.service
    node-N/etc/             becomes /etc/rivven: rivven.yaml, users.yaml, tls/, and a cluster's secret-a

The configuration is the sample with some lines changed, so that both have the same safeguards and comments.
"""

from __future__ import annotations

import json
import re
import textwrap
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from rivven_cli.commands.config import SAMPLE_FILE, read_bundled_file
from rivven_cli.data_directory import UNIT_CONFIG

if TYPE_CHECKING:
    from rivven.identity.first_admin import FirstAdmin
    from rivven_cli.setup.job import Job

ADMIN = "admin"
"""The administrator's name, which the sample makes a super user."""

CLIENT_PORT, ADMIN_PORT, CLUSTER_PORT = 9093, 9094, 9393
"""The ports of the sample."""

INSTALL_SCRIPT = "install.sh"

USER = "rivven"
"""The service's user."""

ETC, KEYRING = UNIT_CONFIG.parent, Path("/var/lib/rivven-keys/keyring")
FURTHER_KEYRINGS = KEYRING.parent / "processes/*" / KEYRING.name
CONFIG_NAME, CERTIFICATE_NAME, KEY_NAME = UNIT_CONFIG.name, "tls/server.crt", "tls/server.key"
CLUSTER_ID_NAME, PROGRESS_NAME, USERS_NAME = "cluster-id", ".setup-progress", "users.yaml"
SECRET_NAMES = ("secret-a", "secret-b")
"""The files in `ETC` that hold the cluster's secret in turn. A rotation needs both."""

_SAMPLE_HOST = "broker.example.com"

_HEADER = """\
# Node {node} on {host}, written by `rivven setup`. A change to this file needs a restart.
# `rivven config check FILE` checks it, and `rivven config defaults` prints every key with its meaning.
"""

_NODE = """\
  id: {node}
  # The broker records its cluster here. While this file exists, empty disks never found a new cluster.
  cluster_id_file: {record}
"""

_USERS = """\
# The administrator. Create other users with `rivven user create`.
# To change this password, replace both hashes on every node with the output of
# `rivven auth hash-password --mechanism SCRAM-SHA-512`. The broker reloads this file.
users:
  {name}:
    password_hash:
{hashes}
"""

_CLUSTER = """
cluster:
  # Only the other nodes need to reach this port.
  listener:
    bind: 0.0.0.0:{port}
    advertised: {advertised}
  # All nodes share this secret. Whoever has it can join the cluster, and do all that an administrator can.
  secret: file:/etc/rivven/secret-a
  # The first node of this list creates the cluster, once all nodes of the list have started with empty disks.
  found: true
  join:
{members}
"""


def format_address(host: str, port: int) -> str:
    from rivven.config.value_types import Address

    return str(Address(host, port))


def first_files(node: int, hosts: Sequence[str], admin: FirstAdmin, secret: str | None) -> dict[str, bytes]:
    """Returns the files in /etc/rivven of the node with the id `node`, which runs on `hosts[node - 1]`."""
    from rivven.protocol.scram import format_verifier

    hashes = _yaml_list([format_verifier(verifier) for verifier in admin.verifiers], indent=6)
    files = {
        CONFIG_NAME: render_config(node, hosts),
        USERS_NAME: _USERS.format(name=admin.name, hashes=hashes),
    }
    if secret is not None:
        files[SECRET_NAMES[0]] = f"{secret}\n"
    return {name: text.encode() for name, text in files.items()}


def install_script(job: Job | None) -> bytes:
    """The script is told what its folder is, because a copy over an earlier folder keeps that one's files."""
    script = Path(__file__).with_name(INSTALL_SCRIPT).read_text(encoding="utf-8")
    if job is not None:
        kind = "change" if not job.is_new else "job" if job.keyrings is None else "restore"
        script = _replace_once(script, "\nkind=plain\n", f"\nkind={kind}\n")
    return script.encode()


def write_files(folder: Path, files: Mapping[str, bytes]) -> None:
    """Creates a folder that only its owner can read. Raises OSError."""
    from rivven.core.private_files import write_private

    for name, content in files.items():
        for directory in reversed(Path(name).parents):
            (folder / directory).mkdir(mode=0o700, exist_ok=True)
        write_private(folder / name, content)


def render_config(node: int, hosts: Sequence[str]) -> str:
    """Returns the text of a node's configuration file."""
    host = hosts[node - 1]
    _, _, text = read_bundled_file(SAMPLE_FILE).partition(
        "\n\n"
    )  # The sample's header is about `server init`.
    text = _replace_once(text, "  id: 1\n", _NODE.format(node=node, record=ETC / CLUSTER_ID_NAME))
    text = _replace_once(text, f"{_SAMPLE_HOST}:{CLIENT_PORT}", json.dumps(format_address(host, CLIENT_PORT)))
    text = _replace_once(text, "  # console: true\n", "  console: true\n")
    for section in ("auth", "storage"):
        text = _uncomment_section(text, section)
    if len(hosts) > 1:
        members = [format_address(each, CLUSTER_PORT) for each in hosts]
        text += _CLUSTER.format(
            port=CLUSTER_PORT, advertised=json.dumps(members[node - 1]), members=_yaml_list(members, indent=4)
        )
    if ":" in host:  # Without a host, a listener accepts IPv6 too.
        text = re.sub(r"bind: 0\.0\.0\.0(:\d+)", r'bind: "\1"', text)
    return f"{_HEADER.format(node=node, host=host)}\n{text}"


def _replace_once(text: str, old: str, new: str) -> str:
    assert text.count(old) == 1, f"the sample must have {old!r} once"
    return text.replace(old, new)


def _uncomment_section(text: str, name: str) -> str:
    [section] = re.findall(rf"^# {name}:\n(?:#  .*\n)+", text, re.MULTILINE)
    return text.replace(section, re.sub(r"^# ", "", section, flags=re.MULTILINE))


def _yaml_list(items: Sequence[str], indent: int) -> str:
    return textwrap.indent("\n".join(f"- {json.dumps(item)}" for item in items), " " * indent)
