"""An application and an operator work on a broker that backs up. Then its disks are lost.

A status promises everything before its time, except for the topics that it names as damaged. Each history
ends with `rivven cluster restore`, and consumers must find and decode all that the last status has promised.
A pipeline then goes on, and must skip no order. While nothing has gone wrong, no status may name anything.
"""

import itertools
import time
from collections import Counter

from rivven.cluster.metadata.topic_names import GROUP_TOPIC
from rivven.shards.sharding import shard_of
from rivven_cli.exits import Exit
from tests.features.tiered_storage.backups import (
    FEW_PARTITIONS,
    backed_up,
    lose_disks,
    refused,
    restore,
    status,
    topic_id,
    wait_for_partition,
)
from tests.features.tiered_storage.rehearsals import Rehearsal
from tests.generated.backup.application import GROUP, PARTITIONS, SECONDS, Application, read_topics
from tests.generated.backup.bucket import READING, WRITING
from tests.generated.backup.model import Topic, now_ms
from tests.generated.defaults import set_cluster_default
from tests.generated.driver import Scenario, step
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until

DAY_MS = 86_400_000
RETENTION, BUILT_IN_RETENTION_MS = "log.retention.ms", 7 * DAY_MS
SETTINGS = FEW_PARTITIONS | {"log.retention.check.interval.ms": 500, "log.cleaner.backoff.ms": 500}
EXTRA = {"auth": {"scram": {"iterations": 4096}}}
TOPICS = {
    "orders": {},
    "invoices": {},
    "stock": {"cleanup.policy": "compact", "max.compaction.lag.ms": "200", "delete.retention.ms": "0"},
    # Its records soon leave the disk, so only this topic can lose what cannot be uploaded again.
    "archive": {"remote.storage.enable": "true", "local.retention.ms": "100", "file.delete.delay.ms": "0"},
}
FRUITS = [b"apples", b"pears", b"plums", b"quinces"]


def names_something(found):
    return bool(found.get("problem") or found["faults"] or found["damaged_objects"])


class BackupHistory(Scenario):
    def __init__(self, directory, bucket, *, with_mishaps):
        super().__init__()
        self.directory, self.bucket, self.with_mishaps = directory, bucket, with_mishaps
        remote = bucket.write_settings(directory) | {"backup": True, "backup_interval": 1.5}
        self.node = ShippedBroker(directory / "node", settings=SETTINGS, extra=backed_up(remote) | EXTRA)
        self.application = Application(self.node)
        self._numbers = itertools.count(1)
        self.topics = {}
        """By name: the present topics."""
        self.lives = {}
        """By id: all topics that there have been."""
        self.retentions = [(0, BUILT_IN_RETENTION_MS)]
        """When the default was changed, and to what."""
        self.file, self.is_dynamic = SETTINGS, False
        self.hanging = False
        self.disturbed = False
        self.expired_ms = 0
        """When objects were last deleted behind the broker's back."""
        self.beyond_repair = None
        """The id of the topic whose expired objects no disk may have."""
        self.moved_groups = []
        """What the restore has reported."""

    def begin(self):
        for name in TOPICS:
            self._create(name)
            self._write(name, 3)
        self.topics["invoices"].add(self.application.bill())
        self._fresh_status()

    def _create(self, name):
        with admin_of(self.node) as admin:
            admin.create_topic(name, partitions=PARTITIONS[name], settings=TOPICS[name])
            topic = Topic(name, admin.topic(name).id, topic_id(self.node, name), TOPICS[name])
        self.topics[name] = self.lives[topic.id] = topic

    def _keys(self, name, count):
        return self.random.sample(FRUITS, count) if name == "stock" else self.application.new_keys(count)

    def _write(self, name, count):
        self.topics[name].add(self.application.write(name, self._keys(name, count)))

    # -- what the application does ---------------------------------------------------------------------------

    @step(2)
    def write(self):
        for name in ("orders", "stock", "archive"):
            keys = self._keys(name, self.random.randint(1, 4))
            tombstones = [key for key in keys if name == "stock" and self.chance(0.3)]
            self.note(f"{name}: {keys}, tombstones: {tombstones}")
            self.topics[name].add(self.application.write(name, keys, tombstones))

    @step(2)
    def write_in_transaction(self):
        keys = {name: self._keys(name, 2) for name in ("orders", self.pick(["stock", "archive"]))}
        commit = self.chance(0.7)
        self.note(f"{keys}, committed: {commit}")
        for name, records in self.application.write_in_transaction(keys, commit=commit).items():
            self.topics[name].add(records)

    @step(2)
    def bill(self):
        keys, commit = self.application.new_keys(3), self.chance(0.8)
        self.note(f"after the orders {keys}, committed: {commit}")
        self.topics["orders"].add(self.application.write("orders", keys))
        self.topics["invoices"].add(self.application.bill(commit=commit))

    @step()
    def change_schema(self):
        name = self.pick(["orders", "stock", "archive"])
        self.note(name)
        self.application.add_field(name)
        self._write(name, 2)

    # -- what the operator does ------------------------------------------------------------------------------

    @step()
    def change_default(self):
        """Lengthens the retention. The application then writes records that the old one would expire."""
        retention_ms = self.retentions[-1][1] + 30 * DAY_MS
        self.is_dynamic = self.is_dynamic or self.chance(0.3)  # It overrides the file from then on.
        self.note(f"to {retention_ms // DAY_MS} days, dynamic: {self.is_dynamic}")
        if self.is_dynamic:
            set_cluster_default(self.node, RETENTION, retention_ms)
        else:
            self.file = SETTINGS | {RETENTION: retention_ms}
            self.node.change(broker=self.file)
            self.node.restart()
        self.retentions.append((now_ms(), retention_ms))
        self.application.age_ms = retention_ms - DAY_MS

    @step()
    def create_again(self):
        name = self.pick(["orders", "stock", "archive"])
        self.note(name)
        with admin_of(self.node) as admin:
            admin.delete_topic(name)
        self.topics[name].deleted_ms = now_ms()
        self._create(name)
        self._write(name, 4)

    @step()
    def restart(self):
        killed = self.chance(0.5)
        self.note(f"killed: {killed}")
        if killed:
            self.node.kill()
            self.node.start()
        else:
            self.node.restart()

    @step()
    def rehearse(self):
        self.require(not self.bucket.denied)
        # A rehearsal fails if production deletes a topic's objects under it.
        deleted = [topic for topic in self.lives.values() if topic is not self.topics[topic.name]]
        self._status_when(
            lambda found: all((found["metadata_ms"] or 0) > topic.deleted_ms for topic in deleted)
        )
        found = self._fresh_status()
        with self.bucket.only_read() as url:
            rehearsal = Rehearsal(self.node, self.directory / f"rehearsal-{next(self._numbers)}", url)
            facts = rehearsal.make(*self._leaving_out(found))
            with rehearsal.unharmed():
                self._assert_promise_is_kept(rehearsal, found, facts)

    # -- what goes wrong -------------------------------------------------------------------------------------

    @step()
    def leave_transaction_open(self):
        """The pipeline's offsets are still uploaded, and its invoices are not."""
        self.require(not self.hanging)
        self.application.hang_in_transaction("invoices")
        self.hanging = True

    @step(3)
    def lose_rights(self):
        self.require(self.with_mishaps and not self.bucket.denied)
        actions, part = (
            self.pick([WRITING, WRITING, READING + WRITING]),
            self.pick(["all", *TOPICS, "backup"]),
        )
        self.note(f"{actions} for {part}")
        self.disturbed = True
        self.bucket.deny(actions, self._folder_of(part))
        if part in TOPICS:
            self._write(part, 1)
        if not (part == "invoices" and self.hanging):  # That partition has nothing to upload.
            self._status_when(names_something)

    @step()
    def mend(self):
        self.require(self.bucket.denied or self.hanging)
        self.note(f"denied: {self.bucket.denied}, open transaction: {self.hanging}")
        self.bucket.allow_all()
        if self.hanging:
            self.application.end_hanging_transaction()
            self.hanging = False

    @step(3)
    def expire_objects(self):
        """A lifecycle rule deletes a folder, or only the pieces in it."""
        self.require(self.with_mishaps)
        part, only_pieces = self.pick(["all", "archive", *TOPICS, "backup"]), self.chance(0.5)
        self.note(f"of {part}, only pieces: {only_pieces}")
        keys = self.bucket.keys(self._folder_of(part))
        self.disturbed = True
        self.bucket.delete([key for key in keys if is_piece(key) or not only_pieces])
        self.expired_ms = now_ms()
        if part in ("all", "archive"):
            self.beyond_repair = self.topics["archive"].id
        if self.chance(0.3):
            self.restart()
        if self.bucket.denied:
            self._status_when(lambda found: not found["complete_ms"] or self._is_checked(found))
            self.note("the rights are given back")
            self.bucket.allow_all()
        self._fresh_status()

    def _folder_of(self, part):
        if part in TOPICS:
            return f"{self.topics[part].folder}/"
        return {"all": "", "backup": "backup/"}[part]

    # -- waits that give a chosen history the same outcome on any machine ------------------------------------

    def wait_for_uploads(self):
        self._fresh_status()

    def wait_for_offsets(self):
        index = shard_of(GROUP, SETTINGS["offsets.topic.num.partitions"])
        wait_for_partition(self.node, self.bucket.read, GROUP_TOPIC, index)

    # -- what the status says --------------------------------------------------------------------------------

    def _is_checked(self, found):
        return (found["checked_ms"] or 0) > self.expired_ms

    def _damaged_topics(self, found):
        """A deleted topic that the backup still has is named only by its folder."""
        names = {topic.folder: topic.name for topic in self.lives.values()}
        return {each["topic"] or names.get(each["key"].partition("/")[0], "") for each in found["damage"]}

    def _leaving_out(self, found):
        return [word for name in sorted(self._damaged_topics(found)) for word in ("--without", name)]

    def _status_when(self, holds):
        def ask():
            found = status(self.node)
            if holds(found):
                return found
            time.sleep(0.5)  # Each status makes several requests to the bucket.
            return None

        return until(ask, SECONDS, lambda: f"{status(self.node)} {self.node.tail()}")

    def _fresh_status(self):
        """Waits until the broker has uploaded and repaired all that it can, and returns its status."""
        asked_ms = now_ms()
        may_be_damaged = {"archive"} if self.topics["archive"].id == self.beyond_repair else set()

        def is_fresh(found):
            if self.bucket.denied:
                return True
            if not self._is_checked(found) or self._damaged_topics(found) - may_be_damaged:
                return False
            if self.hanging or not all(is_piece(each["key"]) for each in found["damage"]):
                return True  # A partition cannot upload.
            if found["damage"]:
                return (found["uploaded_ms"] or 0) > asked_ms
            return (found["complete_ms"] or 0) > asked_ms and not names_something(found)

        return self._status_when(is_fresh)

    def check(self):
        found = status(self.node)
        assert self.disturbed or not names_something(found), found
        assert not (found["damaged_objects"] and found["complete_ms"]), found

    # -- the restore -----------------------------------------------------------------------------------------

    def finish(self):
        if READING[0] in self.bucket.denied:  # A status that cannot read the bucket promises nothing.
            self.bucket.deny(WRITING, "")
        found = self._fresh_status()
        self.note(f"uploaded until {found['uploaded_ms']}, damaged: {self._damaged_topics(found)}")
        if self.chance(0.5):
            self.note("the application works on after that status")
            self.change_schema()
            self.bill()
        self.node.kill()
        keyring = lose_disks(self.node, self.directory / "saved-keyring")
        self.bucket.allow_all()

        facts = self._restore("--force", "--keyring", keyring, *self._leaving_out(found))
        self.moved_groups = facts["moved_groups"]
        self.note(f"moved back: {self.moved_groups}")
        self.node.start()
        complete_ms = self._assert_promise_is_kept(self.node, found, facts)
        self._assert_no_order_is_skipped(complete_ms)

        self.note("the restored broker loses its disks too")
        asked_ms = now_ms()
        self._status_when(lambda found: (found["complete_ms"] or 0) > asked_ms)
        self.node.end()
        lose_disks(self.node, self.directory / "unused-keyring")
        again = restore(self.node, "--dry-run", "--force", "--keyring", keyring)
        assert again.returncode == 0, again.stderr

    def _restore(self, *options):
        """Tries the file of the first day, and takes the newest one if that is refused."""
        self.node.change(broker=SETTINGS)
        done = restore(self.node, *options)
        if done.returncode and self.file != SETTINGS:
            assert RETENTION in refused(done, Exit.CONFIG)
            self.node.change(broker=self.file)
            done = restore(self.node, *options)
        assert done.returncode == 0, done.stderr
        return done.facts

    def _assert_promise_is_kept(self, copy, found, facts):
        """Compares a restored broker with the status and the restore's report. Returns the promised time."""
        complete_ms = max(found["complete_ms"] or found["uploaded_ms"] or 0, facts["complete_ms"] or 0)
        retention_ms = max(value for changed_ms, value in self.retentions if changed_ms <= complete_ms)
        with admin_of(copy) as admin:
            restored = {each.name: admin.topic(each.name) for each in admin.topics() if each.name in TOPICS}
        for name in TOPICS.keys() - restored.keys() - self._damaged_topics(found):
            assert self.topics[name].created_ms > complete_ms, f"{name} is missing"
        for name, read in read_topics(copy, restored).items():
            topic, settings = self.lives[restored[name].id], restored[name].all_settings
            promised = topic.promised(complete_ms)
            self.note(f"{name}: {len(topic.records)} written, {len(promised)} promised, {len(read)} read")
            assert topic.deleted_ms > complete_ms, f"an earlier {name} is back"
            assert topic.settings.items() <= settings.items()
            assert int(settings["retention.ms"]) >= retention_ms
            topic.assert_matches(read, complete_ms)
        return complete_ms

    def _assert_no_order_is_skipped(self, complete_ms):
        """New orders take the offsets of lost ones, so a group that stands ahead would skip them."""
        lives = [topic for topic in self.lives.values() if topic.name == "orders"]
        highest = max(offset for topic in lives for _, offset in topic.records)
        self.application.age_ms = 0
        self.application.write("orders", self.application.new_keys(PARTITIONS["orders"] * (highest + 2)))
        self.application.bill()
        self.application.wait_for_invoices()

        read = read_topics(self.node, ["orders", "invoices"])
        billed = Counter(invoice.key for invoice in read["invoices"].values())
        skipped = [order.key for order in read["orders"].values() if not billed[order.key]]
        assert not skipped, f"the orders {skipped} have no invoice"
        invoices = self.topics["invoices"]
        promised = [invoices.records[place].key for place in invoices.promised(complete_ms)]
        assert not [key for key in promised if billed[key] > 1], "work from before that time was repeated"


def is_piece(key):
    return key.rpartition("/")[2][:20].isdigit()
