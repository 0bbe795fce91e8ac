"""A Debian machine under QEMU, for the programs that take over a kernel: a container engine, a kubelet.

It has no network card and shares no folder, so nothing in it can reach this machine or change its cgroups.
Files get in through the disk, before the start. Commands get in through QEMU's guest agent on a serial port.

The processor is emulated, which works everywhere and is about ten times slower. The machine's clock counts
instructions while it is busy, so the time-outs of the programs in it do not depend on this machine's load.
"""

from __future__ import annotations

import base64
import json
import os
import shutil
import socket
import subprocess
import time
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

from tests.deployment.images import QUICK_AND_SMALL
from tests.deployment.programs import required, run
from tests.shipped.file_systems import off_overlay
from tests.shipped.waiting import until

_SYSTEM = (
    "linux-image-cloud-amd64",
    "systemd-sysv",
    "udev",
    "dbus",
    "qemu-guest-agent",
    "iproute2",
    "containerd",
)
_PATIENCE_S = 1800


@dataclass
class Outcome:
    status: int
    output: str
    errors: str


@contextmanager
def system_files(directory, *packages):
    """A folder with Debian 13 and these packages."""
    if os.geteuid():
        pytest.skip("making a machine's disk takes root")
    required("qemu-system-x86_64")
    with off_overlay(directory, 8 << 10) as disk:  # containerd unpacks images into overlays.
        root = disk / "root"
        _install_system(root, packages)
        yield root
        shutil.rmtree(root)


def _install_system(root, packages):
    included = ",".join([*_SYSTEM, *packages])
    run(required("mmdebstrap"), "--variant=apt", f"--include={included}", *QUICK_AND_SMALL, "trixie", root)
    (root / "etc/hostname").write_text("machine\n")
    (root / "etc/hosts").write_text("127.0.0.1 localhost machine\n::1 localhost\n")
    (root / "etc/resolv.conf").write_text("")


def import_image(root, archive, namespace):
    """Gives an image to the machine's containerd. Inside the machine, that would take ten minutes.

    Here containerd only unpacks files: it sees no cgroups and no network, and starts no container.
    """
    shutil.move(archive, root / "image.tar")
    script = f"""
        mount -t proc proc /proc
        mount -t tmpfs tmpfs /run
        containerd 2>/dev/null &
        until ctr version >/dev/null 2>&1; do kill -0 $!; sleep 0.2; done
        ctr --namespace {namespace} images import /image.tar
        rm /image.tar
    """
    run("unshare", "--mount", "--net", "--pid", "--fork", "chroot", root, "sh", "-ec", script)


class VirtualMachine:
    def __init__(self, agent):
        self._agent = agent

    def _ask(self, command, arguments):
        self._agent.write(json.dumps({"execute": command, "arguments": arguments}) + "\n")
        self._agent.flush()
        answer = json.loads(self._agent.readline())
        assert "return" in answer, answer
        return answer["return"]

    def attempt(self, script):
        """Runs a shell script as root, in root's home. It ends at the first command that fails."""
        start = {"path": "/bin/bash", "arg": ["-ec", f"export HOME=/root; cd; . /etc/profile; {script}"]}
        process = self._ask("guest-exec", start | {"capture-output": True})
        state = {}

        def has_ended():
            time.sleep(0.5)  # Each question takes the machine's only processor from the script.
            state.update(self._ask("guest-exec-status", process))
            return state["exited"]

        until(has_ended, _PATIENCE_S, lambda: f"it did not end: {script}")
        output = base64.b64decode(state.get("out-data", "")).decode(errors="replace")
        errors = base64.b64decode(state.get("err-data", "")).decode(errors="replace")
        return Outcome(state.get("exitcode", -1), output, errors)

    def run(self, script):
        """The output of a script that must succeed."""
        outcome = self.attempt(script)
        assert outcome.status == 0, f"{script}\n{outcome.output[-4000:]}\n{outcome.errors[-4000:]}"
        return outcome.output

    def write(self, path, text):
        self.run(f"echo {base64.b64encode(text.encode()).decode()} | base64 --decode > {path}")


@contextmanager
def virtual_machine(directory, root):
    """Starts a machine whose disk is a copy of `root`. Its console is in `console.log`."""
    disk = directory / "disk.img"
    run("mkfs.ext4", "-q", "-F", "-d", root, disk, "24G")
    kernel = shutil.copy(next(root.glob("boot/vmlinuz-*")), directory)
    initrd = shutil.copy(next(root.glob("boot/initrd.img-*")), directory)
    ours, theirs = socket.socketpair()
    command = [
        *("qemu-system-x86_64", "-nodefaults", "-display", "none", "-no-reboot", "-m", "6G"),
        *("-accel", "tcg", "-cpu", "Nehalem", "-icount", "shift=0,sleep=on"),
        *("-kernel", kernel, "-initrd", initrd),
        # With random addresses, the emulator would translate each program again whenever it starts.
        *("-append", "root=/dev/vda rw console=ttyS0 panic=-1 mitigations=off norandmaps"),
        *("-drive", f"file={disk},format=raw,if=virtio,cache=unsafe"),
        *("-serial", f"file:{directory / 'console.log'}", "-device", "virtio-rng"),
        *("-chardev", f"socket,id=agent,fd={theirs.fileno()}", "-device", "virtio-serial"),
        *("-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0"),
    ]
    with ours, subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=[theirs.fileno()]) as qemu:
        theirs.close()
        ours.settimeout(_PATIENCE_S)
        try:
            with ours.makefile("rw") as agent:
                machine = VirtualMachine(agent)
                machine.run("systemctl is-system-running --wait")
                yield machine
        finally:
            qemu.kill()
            disk.unlink()
