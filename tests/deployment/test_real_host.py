"""An operator follows the production, lifecycle and upgrade pages under real systemd, sshd, sudo and NFS.

Each test is a series of stages in one virtual machine. With `-s`, it prints their names.
"""

import pytest

from tests.deployment.programs import program
from tests.deployment.real_host import backup, first_day, growth, key_service, power, unit, upgrade, volumes
from tests.deployment.real_host.server import running_server
from tests.shipped.earlier import EIGHTH_RELEASE
from tests.shipped.openbao import openbao_program

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(7200)]

DEBIAN_12, DEBIAN_13 = "bookworm", "trixie"


@pytest.mark.parametrize("release", [DEBIAN_12, DEBIAN_13])
def test_single_node_keeps_its_records_through_outages_a_power_cut_and_a_restore(tmp_path, release):
    with running_server(tmp_path, release) as server:
        server.follow(
            first_day.set_up_one_node,
            first_day.connect_an_application,
            first_day.check_the_deployment,
            backup.mount_export,
            backup.back_up,
            first_day.keep_copies_elsewhere,
            backup.rehearse_a_restore,
            unit.check_what_the_service_may_write,
            unit.renew_the_certificate,
            unit.fail_to_reload_an_unreadable_key,
            backup.shorten_backup_interval,
            volumes.move_the_keys,
            backup.start_with_a_hung_mount,
            backup.start_with_a_stale_mount,
            volumes.refuse_to_start_without_a_volume,
            backup.start_without_the_mount,
            power.cut_the_power_while_an_application_writes,
            power.boot_with_a_late_mount,
            backup.lose_the_node,
            backup.restore_with_another_user_id,
            unit.run_two_processes,
            unit.mask_and_compact_in_both_processes,
            unit.leave_no_process_after_a_crash,
        )


def test_released_node_is_upgraded_grows_to_three_and_rotates_its_secret(tmp_path):
    with running_server(tmp_path, DEBIAN_12, EIGHTH_RELEASE, [program("minio")]) as server:
        server.follow(
            first_day.set_up_one_node,
            first_day.connect_an_application,
            upgrade.mount_export_for_root,
            backup.back_up,
            first_day.keep_copies_elsewhere,
            upgrade.fail_to_reload_the_release,
            upgrade.fail_to_install,
            upgrade.upgrade_the_package_only,
            upgrade.update_the_unit,
            power.shut_down_and_boot,
            growth.start_two_hosts,
            growth.start_s3,
            growth.grow_to_three_nodes,
            growth.rotate_the_secret,
            growth.check_the_cluster,
        )


def test_restarts_by_the_unit_wait_for_the_key_service_and_lock_no_role(tmp_path):
    bao, why_missing = openbao_program()
    if bao is None:
        pytest.skip(why_missing)
    with running_server(tmp_path, DEBIAN_12, programs=[bao]) as server:
        server.follow(
            key_service.start_openbao,
            key_service.set_up_a_node_with_approle,
            first_day.connect_an_application,
            key_service.retry_while_the_key_service_is_down,
            key_service.restart_with_an_expired_secret_id,
        )
