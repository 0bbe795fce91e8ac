"""A node of 0.6.0 cannot decode a forwarded command or reply that has a bridge's author."""

import os
from types import SimpleNamespace

import pytest

from rivven.cluster.metadata.forwarding import pack
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.mirrors.bridges import AUTHORS_LEVEL, BridgeAuthor, Bridges
from rivven.cluster.metadata.nodes import Node, Nodes
from rivven.features.bridges.service import BridgeService

AUTHOR = BridgeAuthor("User:mover", (), "127.0.0.1", "admin", "PLAIN", True)
PROPERTIES = {"bootstrap.servers": "source:9093"}


async def secret():
    return bytes(32)


class ServiceWithoutSource(BridgeService):
    async def _validate_source(self, bridge, properties):
        return SimpleNamespace(cluster_id="source", topics={}), []


class Site:
    """A node at a cluster level, or a single one. `forwarded` has the packed commands and replies."""

    def __init__(self, level):
        self.image, self.forwarded = MetadataImage(), b""
        if level is not None:
            nodes = self.image.of(Nodes)
            nodes.by_id[1], nodes.level = Node(1, 1, "", ""), level
        metadata = SimpleNamespace(image=self.image, node_id=1, submit=self._submit)
        parts = SimpleNamespace(metadata=metadata, entropy=os.urandom, denies_mirror=lambda *_: False)
        self.service = ServiceWithoutSource(parts, secret, None, lambda *_: None, (), None, None)

    async def _submit(self, command):
        events, reply = self.image.of(Bridges).decide(command, self.image, 0)
        for event in events:
            self.image.apply(event)
        self.forwarded += pack(command) + pack(reply)
        return reply


@pytest.mark.parametrize(
    ("level", "stored"), [(AUTHORS_LEVEL - 1, None), (AUTHORS_LEVEL, AUTHOR), (None, AUTHOR)]
)
async def test_author_of_a_bridge_is_sent_and_stored_only_from_its_level_on(level, stored):
    site = Site(level)
    shared = {"properties": PROPERTIES, "groups": (), "key_id": "", "validate_only": False, "author": AUTHOR}
    made = await site.service.create(
        name="west", topics=["orders*"], into="", source_region="", target_region="", **shared
    )
    changed = await site.service.update(made, topics=["payments*"], **shared)
    assert (made.author, changed.author, changed.topics) == (stored, stored, ("payments*",))
    assert (b"author" in site.forwarded) == (stored is not None)
