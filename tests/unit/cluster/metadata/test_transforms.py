"""What of a deployment older nodes must not meet, and what a snapshot keeps of deleted transforms."""

from msgspec import convert, to_builtins

from rivven.cluster.metadata.transforms import TRANSFORMS_MAX, Deployment, TransformDropped, Transforms

RELEASED = {"name": "t", "serial": 1, "module": "m", "version": 1, "sha256": "0", "input": "in"}
RELEASED |= {"outputs": ("out",), "dead_letter": None, "on_error": "stop", "start": "latest", "deployer": "a"}
RELEASED |= dict.fromkeys(("fuel", "memory_bytes", "output_bytes", "timeout_ms"), 1)


def test_transform_deployed_by_a_release_keeps_its_placement_and_stored_form():
    deployment = convert(RELEASED, Deployment)
    assert deployment.partitioner == "crc32" and not deployment.needs_placement_level
    assert to_builtins(deployment) == RELEASED
    assert to_builtins(TransformDropped("t", 1)) == {"name": "t", "last_serial": 1}


def test_a_snapshot_keeps_the_partitioner_of_the_last_deleted_transforms():
    family, restored = Transforms(), Transforms()
    for number in range(TRANSFORMS_MAX + 1):
        family.apply(TransformDropped(f"t{number}", 7, crc32=True), number)
    for event in family.events():
        restored.apply(event, 1)
    assert [restored.partitioner_of(name) for name in ("t0", "t1", "new")] == [None, "crc32", None]
