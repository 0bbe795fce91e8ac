"""Generated histories of a broker that backs up to a folder. `history` says what they must show.

Here the broker and the restore are also killed in the middle of writes, and lose the folder there.
"""

import shutil

import pytest

from rivven.app.storage import RESTORING_NAME
from rivven_cli.exits import Exit
from tests.features.tiered_storage.backups import key_store, refused
from tests.generated.backup.application import SECONDS
from tests.generated.backup.bucket import READING, WRITING
from tests.generated.backup.folder import Folder
from tests.generated.backup.history import BackupHistory, names_something
from tests.generated.driver import play, step
from tests.seeds import seeds
from tests.shipped.command import RIVVEN, execute, spawn
from tests.shipped.waiting import until

pytestmark = pytest.mark.timeout(900)

SEEDS = seeds(6)
STEPS = 12
CHOSEN_STEPS = (
    "bill",
    "crash_in_a_write",
    "create_again",
    "unmount_in_a_write",
    "rehearse",
    "write_in_transaction",
    "crash_in_a_write",
)
"""The history of CI, which has time for only one. A step's position is the seed of its choices."""


class FolderHistory(BackupHistory):
    def __init__(self, directory, *, with_mishaps):
        super().__init__(directory, Folder(directory), with_mishaps=with_mishaps)

    def _write_until_the_folder_does(self):
        self.require(not self.bucket.denied)
        number = self.random.randint(1, 6)
        self.note(f"in write {number}")
        self.write()
        self.bucket.wait_for_write(number)

    @step(4)
    def crash_in_a_write(self):
        """That is no mishap: afterwards no status may name anything."""
        self._write_until_the_folder_does()
        left = self.bucket.drafts()
        self.node.kill()
        self.node.start()
        until(lambda: left.isdisjoint(self.bucket.drafts()), SECONDS, self.node.tail)

    @step(2)
    def unmount_in_a_write(self):
        self.require(self.with_mishaps)
        self._write_until_the_folder_does()
        self.disturbed = True
        self.bucket.deny(READING + WRITING, "")
        self._status_when(names_something)
        self.write()
        if self.chance(0.5):
            self.restart()
        self.bucket.allow_all()
        self._fresh_status()

    def _restore(self, *options):
        for kills in self.random.sample([True, False], 2):
            self._interrupt_restore(options, kills=kills)
        return super()._restore(*options)

    def _interrupt_restore(self, options, *, kills):
        number = self.random.randint(1, 4)
        self.note(f"in write {number}, the restore {'is killed' if kills else 'loses the folder'}")
        node, log_path = self.node, self.directory / "interrupted-restore.log"
        with log_path.open("wb") as log:
            restore = spawn([RIVVEN, "cluster", "restore", "--config", node.config_path, *options], log)
        try:
            self.bucket.wait_for_write(number, lambda: restore.poll() is not None)
            if not kills:
                self.bucket.deny(READING + WRITING, "")
                assert restore.wait(SECONDS) in (0, Exit.STORAGE), log_path.read_text()
        finally:
            restore.kill()
            code = restore.wait(SECONDS)
        self.bucket.allow_all()
        assert "Traceback" not in log_path.read_text()
        if (node.data / RESTORING_NAME).exists():
            assert code != 0
            refused(execute([RIVVEN, "server", "--config", node.config_path]), Exit.DATA_DIRECTORY)
        else:
            assert code <= 0, log_path.read_text()
            self.note("it had finished, and its disks are lost again")
            shutil.rmtree(node.data)
            shutil.rmtree(key_store(node))


@pytest.mark.slow
def test_restore_from_a_folder_keeps_the_promise_after_crashes_and_an_unmount(tmp_path):
    history = FolderHistory(tmp_path, with_mishaps=True)
    with history.node:
        history.begin()
        for position, name in enumerate(CHOSEN_STEPS):
            history.random.seed(position)
            getattr(history, name)()
            history.check()
        history.finish()


@pytest.mark.nightly
@pytest.mark.parametrize("seed", SEEDS)
def test_restore_from_a_folder_keeps_the_promise_of_the_status(tmp_path, seed):
    history = FolderHistory(tmp_path, with_mishaps=seed % 3 != 2)
    with history.node:
        history.begin()
        play(history, seed, STEPS)
