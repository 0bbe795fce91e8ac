"""A backup folder is copied file by file, in any order, during writes, transactions and retention.

The copy is restored and then removed. The node must have every record from before the time that the restore
has stated, and the pipeline must skip no order.
"""

import shutil
from contextlib import closing, suppress

import pytest
from confluent_kafka import Consumer, TopicPartition

from rivven.remote.folder.objects import MARKER
from tests.features.tiered_storage.backups import lose_disks, restore
from tests.generated.backup.application import SECONDS, read_topics
from tests.generated.backup.folder import Folder
from tests.generated.backup.history import DAY_MS, BackupHistory, is_piece
from tests.generated.backup.model import now_ms
from tests.seeds import seeds
from tests.shipped.tenants import admin_of

pytestmark = pytest.mark.timeout(900)

SEEDS = seeds(6)
STEPS = ("write", "write_in_transaction", "bill", "change_schema", "expire", "restart")
NOT_TIERED = ("orders", "invoices", "stock")
PROMPT_DELETIONS = """
import rivven.remote.manifest_writer
rivven.remote.manifest_writer.DELETE_DELAY_SECONDS = 0
"""


class CopiedHistory(BackupHistory):
    def __init__(self, directory):
        super().__init__(directory, Folder(directory), with_mishaps=False)
        self.node.patch(PROMPT_DELETIONS, after_imports=True)
        self.copy = directory / "copy"
        self.first_pieces = {}
        self.expiring = {}
        """The first orders, which retention deletes during the copy."""

    def begin(self):
        self.application.age_ms = 2 * DAY_MS
        super().begin()
        self.application.age_ms = 0
        self.expiring = dict(self.topics["orders"].records)
        pieces = filter(is_piece, self.bucket.keys(self._folder_of("orders")))
        self.first_pieces = {key: self.bucket.read(key) for key in pieces}
        with admin_of(self.node) as admin:
            admin.alter_topic("orders", {"segment.ms": "1000"})
        self.write()
        self.wait_for_uploads()

    def expire(self):
        with admin_of(self.node) as admin:
            admin.alter_topic("orders", {"retention.ms": str(DAY_MS)})
        with closing(Consumer(self.node.connection().librdkafka(group_id="unused"))) as consumer:
            self.node.until(lambda: consumer.get_watermark_offsets(TopicPartition("orders", 0), SECONDS)[0])

    def copy_during(self, steps):
        """Each directory is listed at some moment, and each of its files is read at that or a later one."""
        moments = len(steps) + 1
        listed_at, read_at = {}, {}
        for moment in range(moments):
            if moment:
                self.note(steps[moment - 1])
                getattr(self, steps[moment - 1])()
                self.wait_for_uploads()
            for key in self._keys_in_a_fixed_order():
                folder = key.rpartition("/")[0]
                if folder not in listed_at:
                    listed_at[folder] = self.random.randrange(moment, moments)
                if listed_at[folder] == moment:
                    read_at[key] = self.random.randrange(moment, moments)
            for key in (key for key, at in read_at.items() if at == moment):
                (self.copy / key).parent.mkdir(parents=True, exist_ok=True)
                with suppress(FileNotFoundError):
                    (self.copy / key).write_bytes(self.bucket.read(key))

    def _keys_in_a_fixed_order(self):
        """Topic ids are random, and must not decide what a seed does."""
        names = {topic.folder: topic.name for topic in self.lives.values()}

        def order(key):
            top, _, rest = key.partition("/")
            return names.get(top, ""), rest, top

        return sorted(self.bucket.keys(""), key=order)

    def restore_copy(self, began_ms):
        self.node.kill()
        options = (
            "--force",
            "--accept-missing-end",
            "--keyring",
            lose_disks(self.node, self.directory / "kept"),
        )
        volume = self.directory / "volume"
        shutil.copy(volume / MARKER, self.copy)
        volume.rename(self.directory / "original")  # The killed node's folder process may still write there.
        self.copy.rename(volume)
        done = restore(self.node, *options)
        if done.returncode:
            # The metadata and the heartbeat were both read before the expiry, so nothing explains the gap.
            gaps = (f"{key} of topic orders is missing" for key in self.first_pieces)
            assert any(gap in done.stderr for gap in gaps), done.stderr
            for key, content in self.first_pieces.items():
                (volume / key).write_bytes(content)
            done = restore(self.node, *options)
        assert done.returncode == 0, done.stderr
        self.note(done.stderr)
        complete_ms = done.facts["complete_ms"]
        assert complete_ms > began_ms, "what was uploaded before the copy began is promised"

        shutil.rmtree(volume)
        self.node.start()
        orders = self.topics["orders"]
        for place in self.expiring:
            del orders.acknowledged_ms[place]
        for name, read in read_topics(self.node, NOT_TIERED).items():
            self.topics[name].assert_matches(read, complete_ms)
        self._assert_no_order_is_skipped(complete_ms)

    def play(self, seed):
        self.random.seed(seed)
        with self.node:
            self.begin()
            began_ms = now_ms()
            self.wait_for_uploads()
            self.copy_during(self.random.sample(STEPS, len(STEPS)))
            self.restore_copy(began_ms)


@pytest.mark.slow
def test_copy_of_a_running_backup_has_every_record_up_to_its_stated_time(tmp_path):
    CopiedHistory(tmp_path).play(0)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", SEEDS)
def test_copies_in_other_orders_have_every_record_up_to_their_stated_time(tmp_path, seed):
    CopiedHistory(tmp_path).play(seed + 1)
