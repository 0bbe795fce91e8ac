"""Stages that follow the upgrade page, on a node that 0.8.0 has installed.

The unit of that release names the backup's folder, and its reload fails.
"""

from tests.architecture.source import ROOT
from tests.deployment.real_host.backup import mount_export
from tests.deployment.real_host.disk import SOURCE
from tests.deployment.real_host.server import section

PAGE = ROOT / "docs/operate/upgrade.md"
UNIT = "/etc/systemd/system/rivven.service"


def mount_export_for_root(server):
    """0.8.0 refuses `root_squash`."""
    mount_export(server, "no_root_squash")


def fail_to_reload_the_release(server):
    server.operator.types("$ sudo systemctl reload rivven  # exits with 1\n")
    assert "there is no process" in server.new_log()
    assert server.show("ReadWritePaths") == "-/mnt/backup"


def fail_to_install(server):
    """There is no project in the operator's home."""
    running = server.show("MainPID")
    server.operator.run(f"if {section(PAGE, 'Under systemd')} then false; fi")
    assert server.show("MainPID") == running


def upgrade_the_package_only(server):
    server.operator.run(f"cd {SOURCE}\n{_lines_without('--update-unit')}\nsudo systemctl reload rivven")
    assert server.show("ProtectSystem") == "strict"


def update_the_unit(server):
    server.machine.write(f"{UNIT}.d/override.conf", "[Service]\nLimitNOFILE=50000\n")
    server.operator.run("sudo /opt/rivven/bin/rivven setup --update-unit\nsudo systemctl restart rivven")
    assert server.as_root(f"cat {UNIT}") == (ROOT / "deploy/rivven.service").read_text()
    assert server.show("ReadWritePaths") == ""
    server.as_root(f"grep 'open files *50000' /proc/{server.show('MainPID')}/limits")
    server.operator.run("rivven doctor")


def _lines_without(words):
    script = section(PAGE, "Under systemd")
    script = script.replace("'.[all]'", "'.[all]' /wheels/rivven_raft-*")
    return "\n".join(line for line in script.splitlines() if words not in line)
