"""A Debian machine under QEMU, for programs that take over a kernel: systemd, a container engine, a kubelet.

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
from contextlib import ExitStack, contextmanager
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
)
_PATIENCE_S = 1800


@dataclass
class Outcome:
    status: int
    output: str
    errors: str


def require_emulator():
    if os.geteuid():
        pytest.skip("making a machine's disk takes root")
    required("qemu-system-x86_64")


@contextmanager
def system_files(directory, *packages):
    """A folder with Debian 13, containerd and these packages."""
    require_emulator()
    with off_overlay(directory, 8 << 10) as disk:  # containerd unpacks images into overlays.
        root = disk / "root"
        install_system(root, "trixie", ["containerd", *packages])
        yield root
        shutil.rmtree(root)


def install_system(root, release, packages):
    included = ",".join([*_SYSTEM, *packages])
    run(required("mmdebstrap"), "--variant=apt", f"--include={included}", *QUICK_AND_SMALL, release, root)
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
    run_in_chroot(root, script)


def run_in_chroot(root, script, **options):
    """Runs a script at this machine's speed, without a network."""
    run("unshare", "--mount", "--net", "--pid", "--fork", "chroot", root, "sh", "-ec", script, **options)


class VirtualMachine:
    def __init__(self, command, serial_log):
        self.serial_log = serial_log
        """What programs have written to /dev/ttyS1 since the last boot. It survives a power cut."""
        self._command = command
        self._power = ExitStack()

    def boot(self):
        """Returns once the machine takes commands. Its services may still be starting."""
        ours, theirs = socket.socketpair()
        self._power.enter_context(ours).settimeout(_PATIENCE_S)
        with theirs:
            command = [*self._command, "-chardev", f"socket,id=agent,fd={theirs.fileno()}"]
            self._qemu = subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=[theirs.fileno()])
        self._power.enter_context(self._qemu)
        self._power.callback(self._qemu.kill)
        self._agent = self._power.enter_context(ours.makefile("rw"))
        self.run("true")

    def cut_power(self):
        """The page cache is lost. The disks keep every write that has reached them."""
        self._power.close()

    def shut_down(self):
        self._ask("guest-exec", {"path": "/bin/systemctl", "arg": ["poweroff"]})
        self._qemu.wait(_PATIENCE_S)
        self.cut_power()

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
def virtual_machine(directory, root, volumes=()):
    """Starts a machine whose disk is a copy of `root`. Its console is in `console.log`.

    `volumes` are the labels of further, empty disks.
    """
    disks = [directory / f"{name}.img" for name in ("disk", *volumes)]
    run("mkfs.ext4", "-q", "-F", "-d", root, disks[0], "24G")
    for disk in disks[1:]:
        run("mkfs.ext4", "-q", "-F", "-L", disk.stem, disk, "8G")
    drives = [f"file={disk},format=raw,if=virtio,cache=unsafe" for disk in disks]
    kernel = shutil.copy(next(root.glob("boot/vmlinuz-*")), directory)
    initrd = shutil.copy(next(root.glob("boot/initrd.img-*")), directory)
    command = [
        *("qemu-system-x86_64", "-nodefaults", "-display", "none", "-no-reboot", "-m", "6G"),
        *("-accel", "tcg", "-cpu", "Nehalem", "-icount", "shift=0,sleep=on"),
        *("-kernel", kernel, "-initrd", initrd),
        # With random addresses, the emulator would translate each program again whenever it starts.
        *("-append", "root=/dev/vda rw console=ttyS0 panic=-1 mitigations=off norandmaps cryptomgr.notests"),
        *(word for drive in drives for word in ("-drive", drive)),
        *("-serial", f"file:{directory / 'console.log'}", "-device", "virtio-rng"),
        *("-serial", f"file:{directory / 'serial.log'}", "-device", "virtio-serial"),
        *("-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0"),
    ]
    machine = VirtualMachine(command, directory / "serial.log")
    try:
        machine.boot()
        machine.run("systemctl is-system-running --wait || { systemctl --failed; false; }")
        yield machine
    finally:
        machine.cut_power()
        for disk in disks:
            disk.unlink()
