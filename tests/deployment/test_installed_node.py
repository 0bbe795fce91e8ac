"""A user with `sudo` updates a node's unit and moves its keys, as the manual says."""

import shutil
import sys
from pathlib import Path

import pytest

from tests.architecture.source import ROOT
from tests.deployment.root_sandbox import OPERATOR, SERVER, Sandbox, install_lines, needs_root
from tests.dev.runbook import blocks

pytestmark = [pytest.mark.slow, needs_root]

RELEASED_UNIT = ROOT / "tests/golden/released/1cd84a0e-setup/rivven.service"
AS_ROOT, INSTALL = f"root@{SERVER}", "sudo sh rivven-setup/node-1/install.sh"
PRODUCE = "rivven topic create orders\nrivven produce orders kept"


@pytest.fixture
def sandbox(tmp_path):
    with Sandbox(tmp_path, OPERATOR) as hosts:
        hosts.run(SERVER, f"{install_lines()}\nrivven setup {SERVER} --use")
        yield hosts
        assert hosts.run(SERVER, "rivven consume orders --from-beginning --count 1") == "kept\n"


def test_released_unit_reloads_and_after_its_update_does_not_name_the_backup(sandbox):
    files = sandbox.files(SERVER)
    shutil.copyfile(RELEASED_UNIT, files / "srv/rivven-setup/node-1/rivven.service")
    sandbox.run(SERVER, f"{INSTALL}\n{PRODUCE}\nsudo systemctl reload rivven")
    sandbox.run(SERVER, "sudo chown rivven: /mnt/backup\nrivven setup --backup /mnt/backup")
    assert "while /mnt/backup hangs" in sandbox.run(SERVER, f"{INSTALL} 2>&1")
    (files / "etc/systemd/system/rivven.service.d/override.conf").write_text("[Service]\nMemoryMax=3G\n")

    sandbox.run(SERVER, install_lines("operate/upgrade.md", "Under systemd"))
    loaded = (files / "run/unit").read_text()
    assert "MemoryMax=3G" in loaded and "/mnt" not in loaded
    mounts = "sudo nsenter --mount --target $(sudo cat /run/main-pid)"
    sandbox.run(SERVER, f"{mounts} test -w /mnt/backup -a ! -w /etc\nsudo systemctl reload rivven")


def test_failed_installation_leaves_the_old_broker_running_and_upgrades_can_be_undone(sandbox):
    sandbox.run(SERVER, f"{INSTALL}\n{PRODUCE}")
    main_pid = sandbox.files(SERVER) / "run/main-pid"
    old = main_pid.read_text()
    [(_, script)] = blocks(ROOT / "docs/operate/upgrade.md", "Under systemd")
    script = script.replace("/usr/local/bin/python3.14", sys.executable)
    # The operator is in the wrong folder.
    assert "not installable" in sandbox.run(SERVER, f"exec 2>&1\nif {script} then false; fi")
    sandbox.run(SERVER, "rivven doctor")
    assert main_pid.read_text() == old

    upgrade = install_lines("operate/upgrade.md", "Under systemd")
    sandbox.run(SERVER, f"sudo rm -r /opt/rivven-*\n{upgrade}\nsleep 1\n{upgrade}")
    assert main_pid.read_text() != old
    assert len(sandbox.run(SERVER, "ls /opt/rivven-*.previous/bin/rivven").split()) == 2

    opt = sandbox.directory / "opt"
    for environment in filter(Path.is_dir, opt.glob("rivven-*")):
        (environment / "bin/python").write_text(f'#!/bin/sh\nexec {sys.executable} "$@"\n')
        (environment / "bin/python").chmod(0o755)
    [(_, back)] = blocks(ROOT / "docs/operate/upgrade.md", "Go back under systemd")
    sandbox.run(SERVER, back * 2)
    assert not (opt / "rivven").is_symlink() and not any(opt.glob("*.previous"))
    # Nothing is left to undo, and the broker keeps running.
    sandbox.run(SERVER, f"if {back} then false; fi")


def test_keys_move_to_a_volume_and_no_missing_volume_starts_an_empty_broker(sandbox):
    sandbox.run(SERVER, f"{INSTALL}\n{PRODUCE}")
    sandbox.run(AS_ROOT, "mkdir /mnt/keys\nmount --bind /volume /mnt/keys")
    sandbox.run(AS_ROOT, "echo /volume /var/lib/rivven-keys none bind >> /etc/fstab")
    [(_, move)] = blocks(ROOT / "docs/operate/operations.md", "Move the keys to another volume")
    sandbox.run(SERVER, move)
    assert not any(path.is_file() for path in (sandbox.files(SERVER) / "var/lib/rivven-keys").rglob("*"))

    sandbox.run(AS_ROOT, "systemctl stop rivven")
    for change, reason in (
        ("umount /var/lib/rivven-keys", "there is no key store"),
        ("mount -t tmpfs -o uid=rivven,mode=700 none /var/lib/rivven", "holds no metadata"),
        ("mount /var/lib/rivven-keys", "may not be mounted"),
    ):
        before = len(sandbox.journal(SERVER))
        sandbox.types(AS_ROOT, f"$ {change}\n$ systemctl start rivven  # exits with 1\n")
        assert reason in sandbox.journal(SERVER)[before:]
    sandbox.run(AS_ROOT, "umount /var/lib/rivven\nsystemctl start rivven")
