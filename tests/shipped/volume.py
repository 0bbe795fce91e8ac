"""A real volume that a test can unmount, fill and hang. The machine's own mounts do not change.

A *holder* process mounts it in a private namespace, and other processes reach it through /proc/PID/root.
The holder runs this file.
"""

import ctypes
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

_PRIVATE = ["unshare", "--user", "--map-root-user", "--mount", "--propagation", "private"]
_MS_BIND, _MNT_DETACH = 4096, 2
_BYTES = 32 << 20


class Volume:
    """`path` is the mount point, and `beneath` the directory that the mount hides. `content` always leads to
    the volume.
    """

    def __init__(self, holder, directory):
        self._holder = holder
        self.beneath = directory / "mount"
        self.path = Path(f"/proc/{holder.pid}/root{self.beneath}")
        self.content = self.path.with_name("disk")

    def run_inside(self, *command):
        """Runs a command in the holder's namespace, where the volume is mounted at `beneath`."""
        entering = ["nsenter", f"--target={self._holder.pid}", "--user", "--mount", "--preserve-credentials"]
        subprocess.run([*entering, *command], check=True, capture_output=True)

    def do(self, action):
        """Has the holder run one of its methods. Returns the error's text, if any."""
        print(action, file=self._holder.stdin, flush=True)
        answer = self._holder.stdout.readline()
        return answer.strip() if answer else "the holder has ended"

    @contextmanager
    def unmounted(self):
        assert not self.do("unmount")
        yield
        assert not self.do("mount")

    @contextmanager
    def full(self):
        ballast = self.content / ".ballast"
        with ballast.open("wb", buffering=0) as file:
            file.write(bytes(_BYTES))  # It writes as much as fits.
        yield
        ballast.unlink()

    @contextmanager
    def hung(self):
        """Every access waits, as with a file server that is silent."""
        if error := self.do("hang"):
            pytest.skip(f"FUSE cannot be mounted here: {error}")
        try:
            yield
        finally:
            assert not self.do("wake")


@contextmanager
def private_volume(directory):
    for program in ("unshare", "nsenter"):
        if not shutil.which(program):
            pytest.skip(f"{program} is not installed")
    for name in ("mount", "disk"):
        (directory / name).mkdir(parents=True)
    command = [*_PRIVATE, sys.executable, "-P", __file__]
    with subprocess.Popen(
        command, cwd=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as holder:
        if not holder.stdout.readline():
            pytest.skip("private mounts are not allowed here")
        yield Volume(holder, directory)


class _Holder:
    def __init__(self):
        _call("mount", b"volume", b"disk", b"tmpfs", 0, b"mode=700,size=%d" % _BYTES)
        self.mount()

    def mount(self):
        _call("mount", b"disk", b"mount", None, _MS_BIND, None)

    def unmount(self):
        _call("umount2", b"mount", _MNT_DETACH)

    def hang(self):
        """Mounts a file system of FUSE on top, whose server never answers."""
        self._server = os.open("/dev/fuse", os.O_RDWR)
        options = b"fd=%d,rootmode=40000,user_id=0,group_id=0" % self._server
        _call("mount", b"silent", b"mount", b"fuse", 0, options)

    def wake(self):
        os.close(self._server)
        self.unmount()


def _call(function, *arguments):
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _hold():
    holder = _Holder()
    print(flush=True)
    for action in sys.stdin:
        try:
            getattr(holder, action.strip())()
            print(flush=True)
        except OSError as error:
            print(error, flush=True)


if __name__ == "__main__":
    _hold()
