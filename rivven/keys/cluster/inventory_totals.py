"""Merges the nodes' key inventories, rewraps and re-encryption progress into totals for the cluster.

If a node did not answer, the `problem` of each topic that it hosts says so.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from uuid import UUID

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.nodes import node_of
from rivven.cluster.metadata.replica_history import Holders
from rivven.keys.inventory import NOTHING, KeyInventory, Stored, TopicKeyUse
from rivven.keys.operations import Rewrapped, RewriteProgress


def total_inventory(answers: Mapping[int, KeyInventory], image: MetadataImage) -> KeyInventory:
    """Merge the nodes' inventories, given by node id. Topics that are deleted by now are left out."""
    uses: dict[UUID, dict[int, TopicKeyUse]] = {}
    for node, inventory in answers.items():
        for use in inventory.topics:
            uses.setdefault(use.topic_id, {})[node] = use
    return KeyInventory(
        ", ".join(sorted({inventory.provider for inventory in answers.values()})),
        tuple(kek for _, inventory in sorted(answers.items()) for kek in inventory.keks),
        tuple(_total_use(by_node, image) for key, by_node in uses.items() if key in image.topics_by_id),
    )


def _total_use(by_node: Mapping[int, TopicKeyUse], image: MetadataImage) -> TopicKeyUse:
    """Add up the nodes' reports of how much of a topic is encrypted under each key. Every node has its own
    newest key; these are counted together under one key id.
    """
    uses = list(by_node.values())
    first = next((use for use in uses if use.newest), uses[0])
    # Each node has its own topic keys. Without a common id, the data of other nodes would seem to need
    # re-encryption.
    sealed: dict[str | None, Stored] = {}
    for use in uses:
        for key, stored in use.sealed.items():
            counted = first.newest if key and key == use.newest else key
            sealed[counted] = sealed.get(counted, NOTHING) + stored
    hosts = _replica_nodes(first.topic_id, image)
    problems = [f"node {node}: {use.problem}" for node, use in by_node.items() if use.problem]
    return replace(
        first,
        keks={key: kek for use in uses for key, kek in use.keks.items()},
        sealed=sealed,
        plaintext_history=bool(image.of(Holders).by_topic[first.topic_id].plain)
        or any(use.plaintext_history for use in uses),
        rewriting=any(use.rewriting for use in uses),
        problem="; ".join([*problems, *_absent_node_problems(hosts, by_node)]),
        only_sealed=all(node in by_node and by_node[node].only_sealed for node in hosts),
    )


def total_progress(
    answers: Mapping[int, list[RewriteProgress]], waiting: Iterable[RewriteProgress], image: MetadataImage
) -> list[RewriteProgress]:
    """Sum each topic's re-encryption progress over the nodes. `waiting` has an entry for each node that has
    not begun.
    """
    by_topic: dict[UUID, list[RewriteProgress]] = {}
    for progress in waiting:
        by_topic.setdefault(progress.topic_id, []).append(progress)
    for node, found in answers.items():
        for progress in found:
            problem = progress.problem and f"node {node}: {progress.problem}"
            by_topic.setdefault(progress.topic_id, []).append(replace(progress, problem=problem))
    totals = []
    for topic_id in by_topic.keys() & image.topics_by_id.keys():
        # A node whose replica has moved away still has keys of the topic.
        holders = filter(image.nodes.has_member, image.of(Holders).by_topic[topic_id].members)
        nodes = _replica_nodes(topic_id, image).union(map(node_of, holders))
        parts, missing = by_topic[topic_id], _absent_node_problems(nodes, answers)
        total = replace(
            parts[0],
            done_bytes=sum(part.done_bytes for part in parts),
            left_bytes=sum(part.left_bytes for part in parts),
            finished=not missing and all(part.finished for part in parts),
            problem="; ".join(dict.fromkeys([*(part.problem for part in parts if part.problem), *missing])),
        )
        totals.append(total)
    return totals


def _replica_nodes(topic_id: UUID, image: MetadataImage) -> set[int]:
    return {node for row in image.topics_by_id[topic_id].rows for node in row.hosts}


def _absent_node_problems(hosts: set[int], answered: Collection[int]) -> list[str]:
    return [f"node {node} is away or has no keys" for node in sorted(hosts.difference(answered))]


def total_rewrap(parts: Sequence[Rewrapped], note: str) -> Rewrapped:
    """Adds up the nodes' results of a rewrap. `note` follows their own notes."""
    return Rewrapped(
        rewrapped=sum(each.rewrapped for each in parts),
        unchanged=sum(each.unchanged for each in parts),
        retirable=tuple(kek for each in parts for kek in each.retirable),
        note=" ".join(dict.fromkeys([*(each.note for each in parts if each.note), note])),
        finished=all(each.finished for each in parts),
    )
