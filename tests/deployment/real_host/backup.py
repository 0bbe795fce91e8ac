"""Stages with the backup on NFS. The machine's own kernel is the NFS server."""

import re

from tests.architecture.source import ROOT
from tests.deployment.real_host.server import CONFIG, LIFECYCLE, METRICS, PRODUCTION, section

HAS_FAULT = f"{METRICS} | grep '^rivven_remote_faults.* [1-9]'"


def mount_export(server, squash="root_squash"):
    server.as_root(f"""
        echo 'LABEL=export /srv/export ext4' >> /etc/fstab
        mount --mkdir /srv/export
        install -d -o rivven -g rivven /srv/export/backup
        echo '/srv/export/backup 127.0.0.1(rw,sync,no_subtree_check,{squash})' > /etc/exports
        exportfs -ra
    """)
    # By default, cached attributes would hide an outage for a minute.
    server.add_to_fstab("127.0.0.1:/srv/export/backup /mnt/backup nfs nofail,actimeo=1")
    server.as_root("mount --mkdir /mnt/backup")


def back_up(server):
    server.operator.types(section(PRODUCTION, "Back up"))


def wait_for_backup(server):
    """Waits until the backup has all that is acknowledged."""
    now = server.as_root("date +%s").strip()
    age = rf"{METRICS} | sed -n 's/^rivven_remote_backup_age_seconds \([0-9]\+\).*/\1/p' | grep ."
    server.wait_until(f"age=$({age}) && [ $((EPOCHSECONDS - age)) -gt {now} ] && ! {HAS_FAULT}")


def shorten_backup_interval(server):
    """It applies from the next start."""
    server.as_root(rf"sed -i -E 's/^( +)backup: true/&\n\1backup_interval: 5/' {CONFIG}")


def rehearse_a_restore(server):
    server.wait_until(f"{METRICS} | grep '^rivven_remote_backup_age_seconds [0-9]'")
    assert "Permission denied" in server.machine.attempt("ls /mnt/backup").errors
    server.desk.types(section(PRODUCTION, "Rehearse a restore"))


def start_with_a_hung_mount(server):
    """The mount is hard, so a start that waited for it would never end."""
    _print_start_duration(server)
    server.as_root("systemctl stop nfs-server nfsdcld")  # Left alone, nfsdcld spins.
    server.wait_until("timeout --signal KILL 3 stat /mnt/backup; [ $? = 137 ]")
    _restart_and_produce(server, "hung mount")
    server.as_root("systemctl start nfs-server")
    wait_for_backup(server)


def start_with_a_stale_mount(server):
    server.as_root("""
        exportfs -ua
        cp -a /srv/export/backup /srv/export/copy
        rm -r /srv/export/backup
        mv /srv/export/copy /srv/export/backup
        exportfs -ra
    """)
    server.wait_until("stat /mnt/backup 2>&1 | grep Stale")
    _restart_and_produce(server, "stale mount")
    server.wait_until(HAS_FAULT)


def start_without_the_mount(server):
    server.as_root("umount --lazy /mnt/backup")
    _restart_and_produce(server, "no mount")
    server.wait_until(HAS_FAULT)
    assert server.as_root("ls -A /mnt/backup") == ""
    server.as_root("mount /mnt/backup")
    wait_for_backup(server)


def _restart_and_produce(server, record):
    server.new_log()
    server.as_root("timeout 240 systemctl restart rivven")
    log = server.new_log()
    assert "Failed with result" not in log, log
    _print_start_duration(server)
    server.produce(record)


def _print_start_duration(server):
    began = int(server.show("InactiveExitTimestampMonotonic"))
    ready = int(server.show("ActiveEnterTimestampMonotonic"))
    print(f"the last start took {(ready - began) / 1e6:.1f} s by the machine's clock")


def lose_the_node(server):
    """What is left is a new machine with the package, on which another user has the id of `rivven`."""
    wait_for_backup(server)
    server.as_root("""
        systemctl kill --signal KILL rivven
        systemctl disable --now rivven
        rm -r /etc/rivven /etc/systemd/system/rivven.service* /var/lib/rivven/* /var/lib/rivven-keys/*
        chown root: /var/lib/rivven /var/lib/rivven-keys
        systemctl daemon-reload
        former=$(id -u rivven)
        userdel --force rivven
        useradd --system --uid $former another
    """)


def restore_with_another_user_id(server):
    reference = (ROOT / "docs/reference/backup-folder.md").read_text()
    [add_user] = re.findall(r"`(sudo useradd .*?)`", reference)
    server.operator.types(f"$ {add_user}  # exits with 4\n...\nuseradd: UID ... is not unique\n")
    server.operator.run(re.sub(r'--uid ".*" ', "", add_user))
    server.as_root("chown -R rivven: /srv/export/backup")
    server.desk.do_job(section(LIFECYCLE, "Restore a single node"))
    server.assert_no_record_is_lost()
