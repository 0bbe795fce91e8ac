"""The copies of the chain's head, and their comparison with the file at a start."""

import json
import shutil
from types import SimpleNamespace

import pytest

from rivven.audit.chain import line_hash
from rivven.audit.events import AuditEvent
from rivven.audit.rotated_files import chain_files
from rivven.audit.verify import LOST_LINES, Verifier
from rivven.cluster.metadata.audit_trail_hashes import AuditHeads
from rivven.cluster.metadata.image import MetadataImage
from rivven.log.files import OsFiles
from tests.unit.app.trails import config, kept, made


@pytest.mark.parametrize("change", ["none", "last line cut", "last line edited"])
async def test_start_notices_a_change_of_the_last_line_whose_hash_was_stored(tmp_path, change):
    image, log = MetadataImage(), tmp_path / "audit" / "audit.log"

    async def submit(command):
        for event in image.of(AuditHeads).decide(command, image, 0)[0]:
            image.apply(event)

    metadata, first = SimpleNamespace(image=image, node_id=1, submit=submit), made(config(tmp_path))
    await first.start()
    for name in "earlier", "latest":
        first.ready({"name": name})
        await first.store_head(metadata)
    *lines, last = log.read_bytes().splitlines(keepends=True)
    await first.close()
    ends = {"none": last, "last line cut": b"", "last line edited": last.replace(b"latest", b"forged")}
    log.write_bytes(b"".join([*lines, ends[change]]))
    log.with_name("stopped").unlink()  # As after a crash.

    second = made(config(tmp_path))
    await second.start()
    second.compare_head(metadata)
    await second.close()
    actions = [json.loads(line)["action"] for line in log.read_bytes().splitlines()]
    assert ("truncated" in actions) == (change != "none")


async def test_single_node_stores_no_origin_of_its_trail(tmp_path):
    commands = []

    async def submit(command):
        commands.append(command)

    auditing = made(config(tmp_path))
    await auditing.start()
    auditing.ready({"name": "alone"})
    await auditing.store_head(SimpleNamespace(image=MetadataImage(), node_id=1, submit=submit))
    await auditing.close()
    assert [command.since_ms for command in commands] == [0]


class Node:
    """The runs of one broker's trail. Each has a reader before its head is stored, and one after."""

    def __init__(self, data):
        self.data, self.log, self.stopped = data, data / "audit/audit.log", data / "audit/stopped"
        self.image, self.node_id = MetadataImage(), 1

    async def submit(self, command):
        for event in self.image.of(AuditHeads).decide(command, self.image, 0)[0]:
            self.image.apply(event)

    async def run(self, *, crash=False):
        auditing = made(config(self.data))
        await auditing.start()
        auditing.compare_head(self)
        auditing.ready({})
        await auditing.sign(kept(self.data))
        auditing.trail.event(AuditEvent("authorization", "consume", "topic:pay", "allowed", "user:eve"))
        await auditing.store_head(self)
        auditing.trail.event(AuditEvent("authorization", "consume", "topic:pay", "allowed", "user:ida"))
        await auditing.trail.settled()
        written = self.log.read_bytes()
        await (auditing.trail.close() if crash else auditing.close())
        if crash:
            self.log.write_bytes(written + b'{"timestamp":"20')

    def forge(self, old, new, *added):
        """Edits the lines from the first with `old` on, without the key, so that their chain is whole."""
        lines = self.log.read_bytes().splitlines()
        first = next((number for number, line in enumerate(lines) if old in line), len(lines))
        later = [json.loads(line.replace(old, new)) for line in lines[first:]]
        del lines[first:]
        for event in [*later, *(json.loads(lines[-2]) | each for each in added)]:
            if "signature" not in event:
                event |= {"sequence": len(lines), "previous": line_hash(lines[-1])}
                lines.append(json.dumps(event, separators=(",", ":")).encode())
        self.log.write_bytes(b"\n".join(lines) + b"\n")

    def findings(self, *, whole=True):
        verifier = Verifier(OsFiles(), self.log.with_name("signing.pub").read_bytes())
        report = verifier.verify(chain_files(OsFiles(), str(self.log)), whole=whole)
        return [finding.reason for finding in report.findings]


@pytest.mark.parametrize("crash", [False, True])
async def test_start_reports_an_edit_before_the_head_of_the_metadata_as_more_than_a_loss(tmp_path, crash):
    await (node := Node(tmp_path)).run()
    node.forge(b"user:eve", b"user:bob")
    if crash:
        node.stopped.unlink()
    assert not node.findings(), "the forgery itself is faultless"
    await node.run()
    assert any(not reason.startswith(LOST_LINES) for reason in node.findings())


@pytest.mark.parametrize("forgery", ["edited", "edited and padded", "appended"])
async def test_start_reports_an_edit_of_what_the_stop_wrote_after_the_head_of_the_metadata(tmp_path, forgery):
    await (node := Node(tmp_path)).run()
    added = [] if forgery == "edited" else [{"principal": "user:bob", "action": "consume"}]
    node.forge(b"nothing" if forgery == "appended" else b"user:ida", b"user:bob", *added)
    assert not node.findings()
    await node.run()
    [finding] = node.findings()
    await node.run()
    assert node.findings() == [finding], "it is reported once"


@pytest.mark.parametrize("spelling", [{}, {"separators": (",", ":"), "ensure_ascii": False}])
async def test_start_reports_an_appended_line_that_is_spelt_unlike_the_brokers(tmp_path, spelling):
    await (node := Node(tmp_path)).run()
    node.forge(b"nothing", b"", {"principal": "user:zoë", "action": "consume"})
    *lines, last = node.log.read_bytes().splitlines()
    node.log.write_bytes(b"\n".join([*lines, json.dumps(json.loads(last), **spelling).encode(), b""]))
    assert not node.findings()
    await node.run()
    assert node.findings()


async def test_failed_start_of_an_older_release_raises_no_alarm(tmp_path):
    await (node := Node(tmp_path)).run()
    node.forge(b"nothing", b"", {"event_type": "lifecycle", "action": "stop"})
    await node.run()
    assert not node.findings()


async def test_failed_start_with_a_wrong_path_raises_no_alarm_in_the_right_file(tmp_path):
    await (node := Node(tmp_path)).run()
    right = node.log.rename(tmp_path / "unmounted")
    failing = made(config(tmp_path))
    await failing.start()
    await failing.close()
    right.replace(node.log)
    await node.run()
    assert not node.findings()


async def test_offline_command_leaves_the_trail_as_guarded_as_it_found_it(tmp_path):
    await (node := Node(tmp_path)).run()
    offline = made(config(tmp_path))
    await offline.start()
    await offline.trail.result(AuditEvent("user_change", "reset-password", "user:admin"))
    await offline.close_trail()
    node.forge(b"user:ida", b"user:bob")
    await node.run()
    assert node.findings()


async def test_stops_and_crashes_raise_no_alarm(tmp_path):
    node = Node(tmp_path)
    for crash in False, True, True, False, False:
        await node.run(crash=crash)
    assert not node.findings()


@pytest.mark.parametrize("removed", [False, True])
async def test_older_data_directory_beside_a_trail_that_went_on_raises_no_alarm(tmp_path, removed):
    """It is the same after a run of an older release, which leaves the file `stopped` as it is."""
    await (node := Node(tmp_path)).run()
    image, stopped = node.image, shutil.copy(node.stopped, tmp_path / "copy")
    node.image = MetadataImage()
    for _ in range(2):
        first = json.loads(node.log.read_bytes().splitlines()[0])["sequence"]
        node.log.rename(f"{node.log}.{first:020d}")
        await node.run()
    if removed:
        node.log.with_name(f"audit.log.{0:020d}").unlink()
    node.image = image
    shutil.copy(stopped, node.stopped)
    await node.run()
    assert not node.findings(whole=not removed)
