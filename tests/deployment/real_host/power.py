"""Stages in which the machine goes down."""

from tests.deployment.real_host.backup import wait_for_backup


def cut_the_power_while_an_application_writes(server):
    server.as_root("""
        systemctl disable nfs-server
        sed -i 's/nfs nofail/&,retry=10000,x-systemd.mount-timeout=infinity/' /etc/fstab
        sync
    """)
    server.start_application()
    server.wait_for_acknowledgements(50)
    server.machine.cut_power()
    server.note_acknowledgements()


def boot_with_a_late_mount(server):
    server.machine.boot()
    server.wait_until_serving()
    assert server.show("ActiveState", "mnt-backup.mount") == "activating"
    server.assert_no_record_is_lost()
    server.as_root("systemctl enable --now nfs-server")
    wait_for_backup(server)


def shut_down_and_boot(server):
    """The shutdown may unmount the backup before the last upload, which must then follow the start."""
    server.produce("before the shutdown")
    server.machine.shut_down()
    server.machine.boot()
    server.wait_until_serving()
    ending = server.as_root("journalctl --boot -1 --unit rivven --lines 6")
    assert "Deactivated successfully" in ending, ending
    wait_for_backup(server)
