"""The files of a Debian server with sshd, sudo, NFS and the package.

They are made in a chroot, because the emulator would need half an hour for it.
"""

from __future__ import annotations

import hashlib
import shutil
import sys
from pathlib import Path

import pytest

from tests.architecture.source import ROOT
from tests.deployment.chroot import PATH, get_python
from tests.deployment.programs import installed, run
from tests.deployment.virtual_machine import install_system, require_emulator, run_in_chroot
from tests.dev.runbook import blocks
from tests.shipped.earlier import export
from tools.environment import Environment

PASSWORD = "password-of-a-test"
SOURCE = "/usr/src/rivven"
"""The project's folder, in this version."""

_PACKAGES = """
    libpam-systemd ca-certificates openssh-server openssh-client sudo nfs-kernel-server kcat curl procps
    e2fsprogs kmod netbase systemd-container
"""
_LOCKS = [ROOT / "requirements/all.lock", ROOT / "requirements/build.lock"]

_CONFIGURATION = {
    "hostname": "broker\n",
    "hosts": (
        "127.0.0.1 localhost\n"
        "192.0.2.1 broker.example.com broker-1.example.com broker\n"
        "192.0.2.2 broker-2.example.com broker-2\n"
        "192.0.2.3 broker-3.example.com broker-3\n"
    ),
    "fstab": "",
    "nfs.conf": "[nfsd]\nthreads=2\ngrace-time=10\nlease-time=10\n",
    "ssh/sshd_config.d/test.conf": "PermitRootLogin no\nKexAlgorithms curve25519-sha256\n",
    # The hosts' network exists only inside the machine.
    "systemd/system/bridge.service": """
        [Unit]
        ConditionVirtualization=!container
        Before=network-online.target
        [Service]
        Type=oneshot
        RemainAfterExit=yes
        ExecStart=ip link add hosts address 02:00:00:00:00:01 up type bridge
        ExecStart=ip address add 192.0.2.1/24 dev hosts
        [Install]
        WantedBy=multi-user.target
    """,
}

_PREPARE = f"""
systemctl enable bridge
systemctl mask timers.target getty.target e2scrub_reap.service nfs-blkmap.service user@.service
useradd --create-home --shell /bin/bash --groups sudo ops
echo ops:{PASSWORD} | chpasswd --crypt-method SHA512
mkdir /home/ops/.ssh /home/desk
ssh-keygen -q -t ed25519 -N '' -f /home/ops/.ssh/id_ed25519
cp /home/ops/.ssh/id_ed25519.pub /home/ops/.ssh/authorized_keys
echo "*.example.com $(cat /etc/ssh/ssh_host_ed25519_key.pub)" > /etc/ssh/ssh_known_hosts
chown -R ops: /home/ops /home/desk {SOURCE}
chmod a+r /usr/local/lib/*.py
mkdir /new-host
cp -a /etc /home /new-host
"""


def write_server(root, release, commit=None, programs=()):
    """Writes a server with this version of the package and the Raft engine, or the package of `commit`."""
    require_emulator()
    run("cp", "-a", _cached_system(release), root)
    for name, text in _CONFIGURATION.items():
        (root / "etc" / name).write_text(text)
        (root / "etc" / name).chmod(0o644)
    for script in ("orders_app.py", "real_host/terminal.py"):
        shutil.copy(ROOT / "tests/deployment" / script, root / "usr/local/lib")
    for program in programs:
        shutil.copy(program, root / "usr/local/bin")
    shutil.copy(Environment(sys.prefix).engine_wheel(optimised=True), root / "wheels")
    copy_checkout(root / Path(SOURCE).relative_to("/"))
    _run(root, _PREPARE)

    [(_, install)] = blocks(ROOT / "docs/start/production.md", "Install")
    if commit is None:
        _run(root, f"cd {SOURCE}\n{install}\n/opt/rivven/bin/pip install /wheels/rivven_raft-*")
    elif export(commit, root / "usr/src/earlier"):
        _run(root, f"cd /usr/src/earlier\n{install}")
    else:
        pytest.skip(f"this checkout lacks the history with commit {commit}")


def copy_checkout(target):
    names = run("git", "ls-files", "--cached", "--others", "--exclude-standard", ":!tests", cwd=ROOT)
    target.mkdir()
    run("cp", "-a", "--parents", "--target-directory", target, *names.splitlines(), cwd=ROOT)


def _cached_system(release):
    """Debian with the locked dependencies, which are installed in /opt/rivven."""

    def install(root):
        install_system(root, release, _PACKAGES.split())
        get_python(root)
        download = [sys.executable, "-m", "pip", "download", "--require-hashes", "--no-deps"]
        download += ["--only-binary=:all:", "--python-version=3.14"]
        for lock in _LOCKS:
            run(*download, "--dest", root / "wheels", "-r", lock)
        shutil.copy(_LOCKS[0], root / "wheels")
        script = r"""
            printf '[global]\nno-index = true\nfind-links = /wheels\n' > /etc/pip.conf
            python3.14 -m venv /opt/rivven
            /opt/rivven/bin/pip install --no-deps -r /wheels/all.lock
        """
        _run(root, script)

    inputs = _PACKAGES + "".join(lock.read_text() for lock in _LOCKS)
    return installed(f"{release}-{hashlib.sha256(inputs.encode()).hexdigest()[:12]}", install=install)


def _run(root, script):
    run_in_chroot(root, script, env={"PATH": PATH}, umask=0o022)
