"""The copy of the chain's head in the metadata, and its comparison with the file at a start."""

import json
from types import SimpleNamespace

import pytest

from rivven.cluster.metadata.audit_trail_hashes import AuditHeads
from rivven.cluster.metadata.image import MetadataImage
from tests.unit.app.trails import config, made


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
