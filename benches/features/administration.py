"""Short commands, and `apply` and `export` on a node that has only their objects."""

from __future__ import annotations

import json
from contextlib import ExitStack
from functools import cache, partial
from pathlib import Path

from benches.features.rows import Peer, Row, Work
from benches.features.testbed import Testbed, require


def _objects(testbed: Testbed, count: int) -> Path:
    """Two in five are topics, and the others are ACLs for them."""
    names = [f"team{number % 50}-topic{number}" for number in range(count * 2 // 5)]
    topics = [{"name": name, "partitions": 1, "config": {"retention.ms": "86400000"}} for name in names]
    acls = [
        {
            "principal": f"user:app{number}",
            "resource": f"topic:{names[number % len(names)]}",
            "actions": ["READ"],
        }
        for number in range(count - len(names))
    ]
    return testbed.write("objects.json", json.dumps({"topics": topics, "acls": acls}))


def _apply(node: Testbed, count: int, summary: str) -> float:
    seconds = node.run(*node.rivven, "apply", "--name", "all", "-f", _objects(node, count))
    require(summary.encode() in node.output(), f"apply ended with {node.output()[-200:]!r}")
    return seconds


@cache
def _applied(testbed: Testbed, count: int) -> tuple[Testbed, float]:
    """A node with so many objects, and the cost of their first `apply`."""
    node = testbed.another()
    return node, _apply(node, count, f"{count} created")


def _first_apply(testbed: Testbed, count: int) -> float:
    return _applied(testbed, count)[1]


def _apply_again(testbed: Testbed, count: int) -> float:
    return _apply(_applied(testbed, count)[0], count, f"no changes, {count} unchanged")


def _export(testbed: Testbed, count: int) -> float:
    node, _ = _applied(testbed, count)
    seconds = node.run(*node.rivven, "export")
    require(node.output().count(b"retention.ms") == count * 2 // 5, "the exported topics")
    return seconds


def _create_in_bulk(testbed: Testbed, count: int) -> float:
    with ExitStack() as stack:
        node = Testbed(testbed.directory / testbed.new_name("node"), stack)
        return node.run(*node.floor, "create_objects", _objects(node, count))


def _describe_in_bulk(testbed: Testbed, count: int) -> float:
    node, _ = _applied(testbed, count)
    seconds = node.run(*node.floor, "describe_objects")
    require(int(node.output()) == count, f"{node.output()!r} objects")
    return seconds


@cache
def _with_topics(testbed: Testbed, count: int) -> Testbed:
    node = testbed.another()
    topics = [{"name": f"topic{number}", "partitions": 1, "config": {}} for number in range(count)]
    file = node.write("topics.json", json.dumps({"topics": topics, "acls": []}))
    node.execute(*node.floor, "create_objects", file)
    return node


def _list_topics(testbed: Testbed, count: int) -> float:
    node = _with_topics(testbed, count)
    seconds = node.run(*node.rivven, "topic", "list")
    require(f"topic{count - 1}".encode() in node.output(), "the last topic")
    return seconds


def _list_topics_bare(testbed: Testbed, count: int) -> float:
    node = _with_topics(testbed, count)
    return node.run(*node.floor, "list_topics")


def _command(line: str) -> Work:
    """`NEW` in the line stands for a new name."""
    return lambda testbed, _: testbed.run(
        *testbed.rivven, *line.replace("NEW", testbed.new_name("new")).split()
    )


def _password(testbed: Testbed) -> Path:
    return testbed.write("password", "A long Passw0rd, for hashing!")


def _hash_password(testbed: Testbed, _: int) -> float:
    words = "auth", "hash-password", "--password-file", "-"
    return testbed.run(*testbed.rivven, *words, stdin=_password(testbed), lines=1)


def _pbkdf2(testbed: Testbed, _: int) -> float:
    return testbed.run(*testbed.floor, "hash_password", stdin=_password(testbed), lines=1)


_SMALL = 100
_DESCRIBING = Peer("describing them in bulk", _describe_in_bulk)
_LISTING = Peer("a listing with click and confluent-kafka", _list_topics_bare)
_CREATE_ACL = _command("acl create --principal user:NEW --resource topic:NEW --action describe --allow")
_many = partial(Row, large=5_000, small=_SMALL, unit="objects")

ROWS = [
    _many(
        "apply-first",
        "command",
        "the first `apply`",
        _first_apply,
        Peer("creating them in bulk", _create_in_bulk),
        turns_max=1,
    ),
    _many("apply-unchanged", "command", "`apply` without changes", _apply_again, _DESCRIBING, target=4),
    _many("apply-export", "command", "`export`", _export, _DESCRIBING, turns_max=1),
    _many("admin-topics", "command", "`topic list`", _list_topics, _LISTING, large=18_000, unit="topics"),
    Row("admin-acl", "command", "`acl create`", _CREATE_ACL, _LISTING, small=_SMALL),
    Row(
        "admin-token",
        "command",
        "`auth token create`",
        _command("auth token create --name NEW"),
        _LISTING,
        small=_SMALL,
    ),
    Row("admin-password", "command", "`auth hash-password`", _hash_password, Peer("PBKDF2 alone", _pbkdf2)),
]
