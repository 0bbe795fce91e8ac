"""Writes the folder of one node, apart from its certificate.

    node-N/install.sh       copies the rest into place on the node's host, and starts the service
    node-N/rivven.service
    node-N/etc/             becomes /etc/rivven: rivven.yaml, users.yaml, tls/, and a cluster's secret-a

The configuration is the sample with some lines changed, so that both have the same safeguards and comments.
"""

from __future__ import annotations

import json
import re
import textwrap
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from rivven_cli.commands.config import SAMPLE_FILE, UNIT_FILE, read_bundled_file

if TYPE_CHECKING:
    from rivven.identity.first_admin import FirstAdmin

ADMIN = "admin"
"""The administrator's name, which the sample makes a super user."""

CLIENT_PORT, ADMIN_PORT, CLUSTER_PORT = 9093, 9094, 9393
"""The ports of the sample."""

INSTALL_SCRIPT = "install.sh"
CONFIG_FILE, CERTIFICATE_FILE, KEY_FILE = "etc/rivven.yaml", "etc/tls/server.crt", "etc/tls/server.key"

_SAMPLE_HOST = "broker.example.com"

_HEADER = """\
# Node {node} on {host}, written by `rivven setup`. A change to this file needs a restart.
# `rivven config check FILE` checks it, and `rivven config defaults` prints every key with its meaning.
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


def write_node_files(
    folder: Path, node: int, hosts: Sequence[str], admin: FirstAdmin, cluster_secret: str | None
) -> None:
    """Writes the files of the node with the id `node`, which runs on `hosts[node - 1]`. Raises OSError."""
    from rivven.core.private_files import write_private
    from rivven.protocol.scram import format_verifier

    hashes = _yaml_list([format_verifier(verifier) for verifier in admin.verifiers], indent=6)
    files = {
        INSTALL_SCRIPT: Path(__file__).with_name(INSTALL_SCRIPT).read_text(encoding="utf-8"),
        "rivven.service": read_bundled_file(UNIT_FILE),
        CONFIG_FILE: render_config(node, hosts),
        "etc/users.yaml": _USERS.format(name=admin.name, hashes=hashes),
    }
    if cluster_secret is not None:
        files["etc/secret-a"] = f"{cluster_secret}\n"
    for directory in (folder, folder / "etc", folder / "etc/tls"):
        directory.mkdir(mode=0o700)
    for name, text in files.items():
        write_private(folder / name, text.encode())


def render_config(node: int, hosts: Sequence[str]) -> str:
    """Returns the text of a node's configuration file."""
    host = hosts[node - 1]
    _, _, text = read_bundled_file(SAMPLE_FILE).partition(
        "\n\n"
    )  # The sample's header is about `server init`.
    text = _replace_once(text, "  id: 1\n", f"  id: {node}\n")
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
