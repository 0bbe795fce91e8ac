"""A backup folder, as its owner sees it. It has the methods of `bucket.Bucket`."""

import os
import time
from contextlib import nullcontext

from rivven.remote.folder.objects import WORK
from tests.cli.in_process import run_command
from tests.generated.backup.application import SECONDS
from tests.generated.backup.bucket import READING


class Folder:
    """It lies behind a link, which stands for the mount. A denial always covers the whole folder."""

    def __init__(self, directory):
        self._volume = directory / "volume"
        self._beneath = directory / "beneath-the-mount"
        self._mount = directory / "mount"
        self._lock = self._volume / WORK / "lock"
        self.denied = []
        run_command(["remote", "init-folder", str(self._volume), "--same-disk"])
        self._beneath.mkdir()
        _link(self._mount, self._volume)

    def write_settings(self, _directory):
        return {"folder": str(self._mount)}

    def only_read(self):
        return nullcontext()

    def deny(self, actions, _folder):
        """Without the right to read, the folder is away. Otherwise its lock is a link, which fails writes."""
        if READING[0] in actions:
            _link(self._mount, self._beneath)
        else:
            _link(self._lock, self._beneath / "lock")
            _link(self._mount, self._volume)
        self.denied = actions

    def allow_all(self):
        if self._lock.is_symlink():
            self._lock.unlink()
        _link(self._mount, self._volume)
        self.denied = []
        assert os.listdir(self._beneath) == []

    def keys(self, folder):
        found = (os.path.join(place, name) for place, _, names in os.walk(self._volume) for name in names)
        keys = (os.path.relpath(path, self._volume) for path in found)
        return sorted(key for key in keys if key.startswith(folder) and not key.startswith("."))

    def read(self, key):
        return (self._volume / key).read_bytes()

    def delete(self, keys):
        for key in keys:
            (self._volume / key).unlink(missing_ok=True)

    def drafts(self):
        """The writes that have begun and not ended."""
        return {name.removesuffix(".lock") for name in os.listdir(self._volume / WORK)} - {"lock"}

    def wait_for_write(self, number, has_ended=lambda: False):
        """Returns during the `number`th write from now that it sees. One may last only a millisecond."""
        earlier, seen = self.drafts(), set()
        deadline = time.monotonic() + SECONDS
        while len(seen) < number and not has_ended():
            assert time.monotonic() < deadline, "nothing is written to the folder"
            time.sleep(0.0002)
            seen |= self.drafts() - earlier


def _link(path, target):
    """Replaces `path` in one step."""
    new = path.with_name(".link")
    new.symlink_to(target)
    new.replace(path)
