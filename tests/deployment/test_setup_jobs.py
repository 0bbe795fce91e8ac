"""Root runs the later jobs of `rivven setup` on nodes that began with 0.7.0's files, and things go wrong.

`tests/unit/cli/test_setup_applying.py` interrupts each job at every step.
"""

import shutil
import sys

import pytest

from rivven.app.storage import METADATA_JOURNAL
from tests.architecture.source import ROOT
from tests.deployment.desk_commands import eventually, install, refused
from tests.deployment.root_sandbox import DESK, HOSTS, SERVER, Sandbox, install_lines, needs_root

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1500), needs_root]

SECOND, THIRD = HOSTS[1:3]

# A certificate with a further name, which expires while it is served.
SHORT_LIVED = f"""
import datetime, pathlib
from rivven.tls import pki
from rivven_cli.tls.key_files import read_authority
authority = read_authority(pathlib.Path("rivven-setup/pki"), None, None, None)
names = tuple(map(pki.alternative_name, ["{SERVER}", "kafka.example.com"]))
lifetime, key = datetime.timedelta(days=1), pki.make_key("ecdsa-p256")
request = pki.CertificateRequest(pki.subject_name("broker"), names, "server", lifetime)
issued = datetime.datetime.now(datetime.UTC) - lifetime + datetime.timedelta(seconds=15)
pathlib.Path("server.crt").write_bytes(pki.certificate_pem(pki.issue(request, key, authority, issued)))
pathlib.Path("server.key").write_bytes(pki.key_pem(key))
"""

# The connection drops once the restore has begun to fill the data directory.
HANG_UP_IN_THE_RESTORE = f"""
setsid sh node-1/install.sh >/dev/null 2>&1 &
timeout 120 sh -c 'until [ -e /var/lib/rivven/data/{METADATA_JOURNAL} ]; do :; done'
kill -HUP -$! || true
wait
"""


@pytest.fixture
def sandbox(tmp_path):
    """A single node with 0.7.0's configuration, an edit of the operator's, and one record."""
    with Sandbox(tmp_path) as hosts:
        hosts.run(DESK, f"{install_lines()}\nrivven setup {SERVER} --use")
        config = hosts.files(DESK) / "srv/rivven-setup/node-1/etc/rivven.yaml"
        shutil.copyfile(ROOT / "tests/golden/released/409de0c4-setup/single.yaml", config)
        config.write_text(
            config.read_text().replace("partitions: 3", "partitions: 1  # Agreed with billing.")
        )
        hosts.run(DESK, f"{install(1, SERVER)}\nrivven topic create orders\nrivven produce orders kept")
        yield hosts
        assert hosts.run(DESK, "rivven consume orders --from-beginning --count 1") == "kept\n"
        assert "1  # Agreed with billing." in (hosts.files(SERVER) / "etc/rivven/rivven.yaml").read_text()


def test_expired_certificate_is_renewed_with_its_names(sandbox):
    sandbox.run(
        DESK, f"{sys.executable} - <<'END'{SHORT_LIVED}END\nscp server.* root@{SERVER}:/etc/rivven/tls"
    )
    sandbox.run(SERVER, "systemctl reload rivven")
    sandbox.run(DESK, eventually("! rivven --timeout 2s cluster status"))
    sandbox.run(DESK, "rivven tls init-ca --cn Other --dir other")
    assert "not this deployment's CA" in refused(sandbox, "rivven setup --renew --pki other")
    sandbox.run(DESK, f"rivven setup --renew\n{install(1, SERVER)}\nrivven cluster status")
    assert "kafka.example.com" in sandbox.run(SERVER, "rivven tls inspect /etc/rivven/tls/server.crt")


def test_node_whose_disks_are_lost_is_restored_with_its_own_files(sandbox):
    sandbox.run(DESK, "rivven setup --backup /mnt/backup")
    assert "this host has none" in refused(sandbox, install(1, SECOND))
    sandbox.run(
        SERVER, "umount /mnt/backup\nprintf '#!/bin/sh\\n' > /opt/old-rivven\nchmod +x /opt/old-rivven"
    )
    assert "is older" in refused(sandbox, f"{install(1, SERVER)} /opt/old-rivven")
    assert "--same-disk" in refused(sandbox, install(1, SERVER))
    sandbox.run(SERVER, "mount /mnt/backup\nsh node-1/install.sh")
    sandbox.run(DESK, eventually('rivven remote status | grep "s old"'))
    sandbox.run(DESK, f"scp root@{SERVER}:/var/lib/rivven-keys/keyring .\n: > empty")
    sandbox.run(SERVER, "systemctl stop rivven\nrm -r /var/lib/rivven/data/* /var/lib/rivven-keys/*")
    restore = f"rivven setup --restore --from root@{SERVER} --keyring"
    assert "cluster restore` failed" in refused(sandbox, f"{restore} empty && {install(1, SERVER)}")
    sandbox.run(DESK, f"{restore} keyring\nscp -r rivven-setup/node-1 root@{SERVER}:")
    sandbox.run(SERVER, "echo '/var/lib/rivven-keys /var/lib/rivven-keys none bind' >> /etc/fstab")
    assert "not mounted" in refused(sandbox, install(1, SERVER))
    sandbox.run(SERVER, "mount /var/lib/rivven-keys")
    sandbox.run(SERVER, HANG_UP_IN_THE_RESTORE)
    assert sandbox.run(SERVER, "find /var/lib/rivven /var/lib/rivven-keys ! -user rivven") == ""
    sandbox.run(DESK, f"{install(1, SERVER)}\n{install(1, SERVER)}")


def test_root_touches_no_file_for_the_service_that_the_service_could_not(sandbox):
    """The service's user can edit /etc/rivven, and so chooses the paths that a job meets."""
    sandbox.run(SERVER, "echo private > /srv/of-root\nln -s /srv/of-root /etc/rivven/link")
    sandbox.run(DESK, f"rivven setup --restore --from root@{SERVER} --backup /mnt/b --keyring /etc/hosts")
    sandbox.run(DESK, "test -e rivven-setup/node-1/etc/users.yaml\ntest ! -e rivven-setup/node-1/etc/link")
    sandbox.run(SERVER, "sed -i s,/etc/rivven/tls/server.key,/srv/of-root, /etc/rivven/rivven.yaml")
    assert "/srv/of-root" in refused(sandbox, f"rivven setup --renew && {install(1, SERVER)}")
    assert sandbox.run(SERVER, "cat /srv/of-root") == "private\n"


@pytest.mark.cluster
def test_node_with_lost_disks_is_replaced_in_the_middle_of_a_rotation(sandbox):
    nodes = {1: SERVER, 2: SECOND, 3: THIRD}
    wait = "rivven cluster status --wait --nodes 3 --within 120s"

    def rotate(*ids):
        printed = sandbox.run(DESK, "rivven setup --rotate-secret")
        for node in ids:
            sandbox.run(DESK, f"{install(node, nodes[node])}\nrm -r rivven-setup/node-{node}")
        return printed

    grow = f"rivven setup --add {SECOND} {THIRD} --from root@{SERVER}"
    sandbox.run(DESK, "\n".join([grow, install(2, SECOND), grow, install(1, SERVER), install(3, THIRD)]))
    sandbox.run(DESK, f"{wait}\nrivven cluster rebalance --min-replicas 3 --yes\n{wait}")
    assert "step 1" in rotate(1, 2)
    assert "this is node 1" in refused(sandbox, install(3, SERVER))
    assert "step 1" in rotate(3)
    sandbox.run(SERVER, "systemctl stop rivven\nrm -r /var/lib/rivven/data/* /var/lib/rivven-keys/*")
    sandbox.run(DESK, eventually('rivven cluster status | grep "node 1 is down"'))
    assert "not proven" in refused(sandbox, "rivven setup --rotate-secret")
    sandbox.run(DESK, f"rivven setup --replace 1 --from root@{SECOND}\nrivven cluster replace 1 --yes")
    sandbox.run(DESK, f"{install(1, SERVER)}\n{wait}")
    assert "step 2" in rotate(*nodes)
    assert "step 3" in rotate(1, 2)
    sandbox.run(DESK, install(3, THIRD))
    assert "is complete" in rotate()
    sandbox.run(DESK, f"{grow}\n{wait}")
