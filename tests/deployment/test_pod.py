"""What happens to the pod of the base, on the real process under the pod's restrictions."""

from __future__ import annotations

import os
import re
import ssl
import time
from pathlib import Path

import pytest

from rivven_keys.keyring_file import keyring_at
from tests.cluster.machines import until
from tests.deployment.pods import CHECKOUT, stop
from tests.deployment.sites import WITHOUT_SAFEGUARDS, Site
from tests.shipped.file_systems import fill, small_ext4

pytestmark = [pytest.mark.interop, pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with Site(tmp_path_factory.mktemp("site"), "base", overlay=WITHOUT_SAFEGUARDS) as site:
        yield site


@pytest.fixture
def pod(site, tmp_path):
    site.apply()
    [pod] = site.pods.values()
    pod.volume, site.image = tmp_path / "volume", CHECKOUT
    yield pod
    stop(pod)


@pytest.mark.nightly
def test_broker_pod_with_restricted_privileges_survives_certificate_renewal_and_a_full_volume(site, pod):
    with small_ext4(pod.volume, 320):
        site.roll_out()
        status = Path(f"/proc/{pod.pid}/status").read_text()
        for line in (r"Uid:(\t1000){4}", r"CapEff:\t0+", r"NoNewPrivs:\t1", r"NSpid:.*\t1"):
            assert re.search(rf"^{line}$", status, re.MULTILINE), line
        assert os.statvfs(f"/proc/{pod.pid}/root").f_flag & os.ST_RDONLY
        assert '"warning"' not in pod.log.read_text()
        site.logged_in(pod.name).execute("rivven topic create orders")
        pod.execute("rivven produce orders one")
        assert os.listdir(pod.volume) == ["data"], "the profile's password is not on the volume"

        site.issue_certificate()
        pod.refresh()
        address = ("127.0.0.1", pod.ports["kafka"])
        until(lambda: ssl.get_server_certificate(address) in site.data["rivven-tls"]["tls.crt"])

        fill(pod.volume / "filler")
        with pytest.raises(AssertionError, match="rivven: "):
            pod.execute("rivven --timeout 2 produce orders", "x" * 500_000)
        assert pod.passes("livenessProbe") and pod.passes("readinessProbe")
        stop(pod)
        site.roll_out()
        (pod.volume / "filler").unlink()
        site.logged_in(pod.name).execute("rivven --timeout 60 produce orders two")
        assert pod.execute("rivven consume orders --from-beginning --exit-at-end").split() == ["one", "two"]


def test_pod_start_error_explains_a_volume_owned_by_another_user(pod):
    del pod.spec["securityContext"]["fsGroup"]
    pod.start()
    assert pod.process.wait(60) == 5
    assert "rivven belongs to 0:0 with mode 755, and the broker runs as 1000:1000" in pod.log.read_text()


@pytest.mark.nightly
def test_pod_start_error_explains_a_read_only_volume(pod):
    for mount in pod.container["volumeMounts"]:
        mount["readOnly"] = mount["name"] != "tmp"
    pod.start()
    assert pod.process.wait(60) == 5
    assert "/var/lib/rivven is on a read-only file system" in pod.log.read_text()


def test_low_resource_limits_and_a_late_clock_are_logged_but_do_not_stop_the_start(site, pod, tmp_path):
    limit, data = tmp_path / "limit", pod.volume / "data"
    limit.write_text(f"{300 << 20}\n")
    files = {f"/sys/fs/cgroup/{name}": limit for name in ("memory.max", "memory/memory.limit_in_bytes")}
    site.image = CHECKOUT | {"Files": CHECKOUT["Files"] | files}
    data.mkdir(0o700, parents=True)
    os.chown(data, 1000, 1000)
    os.utime(data, (0, time.time() + 86_400))
    pod.start("prlimit", "--nofile=256")
    pod.wait_until_ready()
    stop(pod)
    for warning in ("memory limit is 300 MiB", "only 256 files may be open", "s behind the last change"):
        assert warning in pod.log.read_text()


def encrypts(pod, **settings):
    for name, value in {"ENABLED": "true", **settings}.items():
        pod.container["env"].append({"name": f"RIVVEN_STORAGE__ENCRYPTION__{name}", "value": value})


def test_file_modes_set_by_fs_group_on_each_mount_do_not_stop_the_start(site, pod):
    pod.spec["securityContext"] |= {"fsGroup": 2000, "fsGroupChangePolicy": "Always"}
    encrypts(pod)
    site.roll_out()
    site.logged_in(pod.name).execute("rivven topic create orders")
    pod.execute("rivven produce orders one")
    stop(pod)
    site.roll_out()
    assert (pod.volume / "data-keys/keyring").stat().st_mode & 0o777 == 0o660
    assert "the key store /var/lib/rivven/data-keys is on the same volume" in pod.log.read_text()
    site.logged_in(pod.name).execute("rivven keys rotate")
    assert pod.execute("rivven consume orders --from-beginning --exit-at-end").split() == ["one"]


@pytest.mark.nightly_variants
@pytest.mark.parametrize("mode", [0o644, 0o440], ids=oct)
def test_pod_can_load_its_keyring_from_a_kubernetes_secret(site, pod, private_path, mode):
    keyring_at(str(private_path / "keyring")).create()
    site.data["keyring"] = {"keyring": (private_path / "keyring").read_bytes()}
    pod.spec["volumes"].append({"name": "keyring", "secret": {"secretName": "keyring", "defaultMode": mode}})
    pod.container["volumeMounts"].append({"name": "keyring", "mountPath": "/etc/keys", "readOnly": True})
    encrypts(pod, FILE__PATH="/etc/keys/keyring")
    site.roll_out()
