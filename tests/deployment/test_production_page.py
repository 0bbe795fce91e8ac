"""A user with `sudo` follows docs/start/production.md, and gets the output that the page shows."""

from __future__ import annotations

import re
import sys

import pytest

from tests.architecture.source import ROOT
from tests.deployment.programs import required
from tests.deployment.root_sandbox import HOSTS, OPERATOR, SERVER, Sandbox, install_lines, needs_root
from tests.dev.runbook import blocks
from tests.dev.transcript import parse_steps

PAGE = ROOT / "docs/start/production.md"
ONE_NODE, THREE_NODES = "Set up one node", "Set up three nodes"
APPLICATION, CHECK, CONSOLE = "Connect an application", "Check the deployment", "Open the console"
BACKUP = ("Back up", "Keep these elsewhere", "Rehearse a restore")
"""test_lifecycle_page.py types these."""

SIGN_IN = """
import base64, pathlib, ssl, sys, urllib.request
password = pathlib.Path("~/.config/rivven/production.sasl.password").expanduser().read_text().strip()
trust = ssl.create_default_context(cafile="rivven-setup/pki/ca.crt")
print(urllib.request.urlopen(sys.argv[1], context=trust).status)
basic = base64.b64encode(f"admin:{password}".encode()).decode()
headers = {"Authorization": f"Basic {basic}", "Content-Type": "application/json"}
request = urllib.request.Request(f"{sys.argv[1]}/session", b"", headers)
print("csrf_token" in urllib.request.urlopen(request, context=trust).read().decode())
"""

READ_BACK = "$ rivven consume orders --from-beginning --exit-at-end\nfirst order\n"


def section(heading):
    return "".join(text for language, text in blocks(PAGE, heading) if language == "console")


def signs_in_to_console(address):
    """The steps that stand in for the browser."""
    [url] = re.findall(r"`(https://\S+/console)`", PAGE.read_text())
    url = url.replace("broker.example.com:9094", address)
    return f"$ {sys.executable} - {url} <<'END'{SIGN_IN}END\n200\nTrue\n"


def follow(directory, *transcripts, user=OPERATOR):
    """Installs the package, and runs the blocks in one shell."""
    with Sandbox(directory, user) as sandbox:
        sandbox.run(SERVER, install_lines())
        sandbox.types(SERVER, *transcripts)


def files_with(folder, text):
    return [path for path in folder.rglob("*") if path.is_file() and text in path.read_bytes()]


def assert_encrypted_and_private(var_lib, etc, ca_key):
    """Only the service's user can read its files, and none of them has the record or the CA's key."""
    assert any(path.stat().st_size for path in var_lib.glob("rivven/data/partitions/*/*.log"))
    assert not files_with(var_lib, b"first order")
    assert not files_with(etc, ca_key.read_bytes())
    files = [path.stat() for path in (etc / "rivven").rglob("*")]
    assert files and all(file.st_uid != 0 and not file.st_mode & 0o077 for file in files)


def test_one_node_takes_six_commands_and_three_nodes_twelve():
    assert len(parse_steps(section(ONE_NODE) + section(APPLICATION))) <= 6
    assert len(parse_steps(section(THREE_NODES) + section(APPLICATION))) <= 12


def test_every_code_block_of_the_production_page_is_run_by_a_test():
    headings = ("Get Python", "Install", ONE_NODE, THREE_NODES, APPLICATION, CHECK, CONSOLE, *BACKUP)
    fences = re.findall(r"^```\w+$", PAGE.read_text(), re.MULTILINE)
    assert len(fences) == sum(len(blocks(PAGE, heading)) for heading in headings)
    assert fences.count("```console") == len(fences) - 3


@pytest.mark.slow
@needs_root
def test_production_page_sets_up_one_node_whose_copied_disks_restore(tmp_path):
    required("kcat")
    installs_once = "$ sudo sh rivven-setup/node-1/install.sh  # exits with 1\n... already exists...\n...\n"
    [(_, copy)] = blocks(ROOT / "docs/operate/backup.md", "Copy an encrypted broker's disks")
    [(_, restore)] = blocks(ROOT / "docs/operate/backup.md", "Restore an encrypted broker's disks")
    with Sandbox(tmp_path, OPERATOR) as sandbox:
        sandbox.run(SERVER, install_lines())
        sandbox.types(
            SERVER,
            *map(section, (ONE_NODE, APPLICATION, CHECK, CONSOLE)),
            signs_in_to_console("broker.example.com:9094"),
            installs_once,
        )
        sandbox.types(
            f"root@{SERVER}",
            "$ systemctl stop rivven && mkdir /mnt/data-backup /mnt/key-backup /mnt/keyring-backup\n",
            f"$ sh -e <<'END'\n{copy}END\n",
            "$ rm -r /etc/rivven /var/lib/rivven/data /var/lib/rivven-keys\n",
            restore,
            "$ systemctl start rivven\n",
        )
        sandbox.types(SERVER, READ_BACK)
    server = tmp_path / "hosts" / SERVER
    assert_encrypted_and_private(server / "var/lib", server / "etc", server / "srv/rivven-setup/pki/ca.key")


@pytest.mark.slow
@pytest.mark.cluster
@needs_root
def test_production_page_sets_up_three_nodes_that_tolerate_a_failure(tmp_path):
    required("kcat")
    doctor_of_one_node, *other_checks = [text for _, text in blocks(PAGE, CHECK)]
    [doctor] = parse_steps(doctor_of_one_node)
    # On a slow machine, `cluster status` first says what it waits for, and any node may be the controller.
    set_up = section(THREE_NODES).replace("cluster_id:", "...\ncluster_id:")
    follow(
        tmp_path,
        re.sub("controller|voter", "...", set_up),
        section(APPLICATION),
        f"$ {doctor.command}\n...\nok metadata cluster: 3 brokers, 2 topics\nok record ...\n...\n",
        *other_checks,
        section(CONSOLE),
        signs_in_to_console("broker-2.example.com:9094"),
        "$ ssh broker-3.example.com sudo systemctl restart rivven\n",
        "$ rivven cluster status --wait\n",
        "$ ssh broker-1.example.com sudo systemctl stop rivven\n",
        READ_BACK,
    )
    ca_key = tmp_path / "hosts" / SERVER / "srv/rivven-setup/pki/ca.key"
    for host in (tmp_path / "hosts" / name for name in HOSTS[:3]):
        assert_encrypted_and_private(host / "var/lib", host / "etc", ca_key)


@pytest.mark.slow
@needs_root
def test_install_script_leaves_no_service_behind_when_it_refuses(tmp_path):
    def refuses(arguments, reason):
        return (
            f"$ sh node/install.sh {arguments}  # exits with 1\n...\ninstall.sh: ...{reason}...\nhint: ...\n"
            "$ test ! -e /etc/rivven -a ! -e /etc/systemd/system/rivven.service\n"
        )

    follow(
        tmp_path,
        "$ rivven setup broker.example.com && mv rivven-setup/node-1 node\n",
        refuses("/usr/bin/missing", "was not found"),
        refuses("/tmp/rivven", "hides the directory"),
        refuses("bin/rivven", "not an absolute path"),
        "$ mkdir -p /var/lib/rivven/data/lost+found && touch /var/lib/rivven/data/identity.json\n",
        refuses("", "is not empty"),
        "$ rm /var/lib/rivven/data/identity.json && mv node/etc/tls/server.key .\n",
        refuses("", "the check as the user rivven failed"),
        # A copy to another host may change the modes.
        "$ mv server.key node/etc/tls && chmod -R a+rX node && sh node/install.sh /usr/local/bin/rivven\n",
        "$ grep -q '^ExecStart=/usr/local/bin/rivven server' /etc/systemd/system/rivven.service\n",
        '$ test -z "$(find /etc/rivven -mindepth 1 -perm /077)"\n',
        "$ sh node/install.sh  # exits with 1\n... already exists...\nhint: run: systemctl start rivven\n",
        "$ rivven setup broker-1.example.com --out corrected --name corrected\n",
        "$ sh corrected/node-1/install.sh  # exits with 1\n... already exists...\n...'Start again'...\n",
        user="root",
    )
