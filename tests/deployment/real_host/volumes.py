"""Stages with the volumes of the data and the keys."""

from rivven_cli.exits import Exit
from tests.deployment.real_host.server import OPERATIONS, section

DATA, KEYS = "/var/lib/rivven", "/var/lib/rivven-keys"


def move_the_keys(server):
    server.as_root(f"mount --mkdir LABEL=keys /mnt/keys; echo 'LABEL=keys {KEYS} ext4 nofail' >> /etc/fstab")
    server.operator.run(section(OPERATIONS, "Move the keys to another volume"))
    server.produce("moved keys")


def refuse_to_start_without_a_volume(server):
    server.as_root(f"systemctl stop rivven; cp /etc/fstab fstab; umount {DATA} {KEYS}")
    _edit_fstab(server, r"s/LABEL=data\(.*\)/LABEL=gone\1,x-systemd.device-timeout=1/")
    assert "dependency" in server.machine.attempt("systemctl start rivven").errors

    # Without their lines in fstab, only the broker can notice.
    server.as_root(f"systemctl start {KEYS}")
    _edit_fstab(server, r"\,/var/lib/rivven,d")
    _assert_refuses(server, Exit.KEYS, "may not be mounted")
    server.as_root(f"umount {KEYS}; systemctl daemon-reload")
    _assert_refuses(server, Exit.DATA_DIRECTORY, "holds no metadata")
    server.as_root(f"mount LABEL=data {DATA}")
    _assert_refuses(server, Exit.KEYS, "there is no key store")

    server.as_root(f"umount {DATA}")
    left = server.as_root(f"find {DATA} {KEYS} -type f ! -name lock")
    assert left == "", left
    server.as_root("cp fstab /etc/fstab; systemctl daemon-reload")


def _edit_fstab(server, expression):
    server.as_root(f"sed -i '{expression}' /etc/fstab; systemctl daemon-reload")


def _assert_refuses(server, code, reason):
    server.new_log()
    assert server.machine.attempt("systemctl start rivven").status == 1
    server.as_root("systemctl stop rivven")
    log = server.new_log()
    assert reason in log, log
    assert f"Main process exited, code=exited, status={code:d}/" in log, log
