"""Every pool that users share has a bound, a share and a row on the page of limits.

A new pool is noticed in three ways: by what its module builds, by the name of its bound, and by the words
of a row that was put among the limits of single things.
"""

from __future__ import annotations

import ast
import re

import pytest

from rivven.config.settings import INT_MAX, LONG_MAX
from tests.architecture.source import modules
from tests.unit.app.limits import limits_of_the_code
from tools.pages.limits import LIMITS, NINE_TENTHS, POOLS, WITHOUT_SHARE, value_of

ROWS = [pool for pools in POOLS.values() for pool in pools]
MODULES = {
    module.name.removeprefix("rivven."): module
    for module in modules()
    if module.name.startswith("rivven.") and not module.name.startswith("rivven.testing")
}

SHARING = {"Ledger", "allowance", "FairQueue", "MemoryBudget", "ConnectionFairShares"}
QUEUES = {"Queue", "SimpleQueue", "Semaphore", "BoundedSemaphore", "ThreadPoolExecutor", "WorkerPool"}
NOT_FOR_USERS = {
    "core.fair_share": "the rule itself",
    "server.listener": "memory before a login, which addresses share",
    "app.restart_key_check": "one check at a time, in a process of its own",
    "app.metadata": "an offline command",
    "cluster.replication.service": "repairs that the node begins itself",
    "remote.store": "uploads that the node begins itself",
    "features.tiered_storage.backup.regular_check": "checks that the node begins itself",
    "core.watched_files": "the broker's own files",
    "workers.process": "the one job of a worker process",
}
"""Modules that build a ledger, a queue or workers which no user's request can fill."""

POOL_WORDS = re.compile(r"WAITING|QUEUE|PENDING|SESSIONS|CONNECTIONS|LOGINS|PROCESSES|REQUESTS|TOTAL|\bALL_")
NO_POOLS = {
    "features.bridges.serving.share_groups:COPIED_WAITING_MAX": "it bounds one group, and nobody shares it",
    "groups.share.job_delivery:WAITING_MAX": "of one group; they are charged to group.offsets.max.bytes",
    "identity.oidc.jwks:WAITING_MAX": "logins that wait for an issuer's keys; an address has a fixed part",
    "identity.oidc.jwks:WAITING_PER_HOST_MAX": "that part",
    "identity.password_check_queue:WAITING_PER_ADDRESS_MAX": "one address's part of the waiting checks",
    "machine.local_journal:PENDING_BYTES_MAX": "changes that wait for one sync; a connection has one request",
    "peers.outgoing_connections:QUEUED_BYTES_MAX": "messages of the node itself",
    "peers.outgoing_connections:QUEUED_CASTS_MAX": "messages of the node itself",
    "rights.shadow_evaluation:QUEUE_MAX": "comparisons that decide nothing; what is dropped is counted",
    "telemetry.logs:LINES_WAITING_MAX": "the broker's own log; what is dropped is counted",
}
"""Bounds that are named like a pool, and why no principal needs a share of them."""

WITHOUT_PRINCIPALS = {"Authentication", "Between nodes", "Configuration", "Files read while running"}
ONE_THING = re.compile(r"\b(a|an|one)\b")
EVERYTHING = re.compile(r"\b(of|in|on) (all|(a|the) (broker|node|cluster))\b(?!'s metadata)")


def builds_a_pool(tree):
    for node in ast.walk(tree):
        if isinstance(node, ast.Call):
            called = node.func.value if isinstance(node.func, ast.Subscript) else node.func
            name = getattr(called, "id", None) or getattr(called, "attr", None)
            if name in SHARING | QUEUES or (name == "worker" and len(node.args) > 1):
                return True
    return False


def is_of_one_thing(what):
    return bool(ONE_THING.search(what)) and not EVERYTHING.search(what)


@pytest.mark.parametrize("pool", ROWS, ids=lambda pool: pool.source)
def test_every_shared_resource_pool_has_a_bound_and_a_per_user_share(pool):
    keepers = pool.kept_in.split()
    assert 0 < value_of(pool) not in (INT_MAX, LONG_MAX) and pool.refusal
    assert pool.share and bool(keepers) != (pool.share in WITHOUT_SHARE)
    assert set(keepers) <= MODULES.keys()
    if pool.share.startswith(NINE_TENTHS):
        assert any(builds_a_pool(MODULES[name].tree) for name in keepers), (
            "none of them uses rivven.core.fair_share"
        )


def test_every_shared_queue_or_ledger_in_the_source_is_declared_as_a_bounded_resource_pool():
    listed = {name for pool in ROWS for name in pool.kept_in.split()}
    words = re.compile("|".join([*SHARING, *QUEUES, r"\.worker\("]))  # Parsing every module takes long.
    building = {
        name for name, each in MODULES.items() if words.search(each.text) and builds_a_pool(each.tree)
    }
    assert building - listed == NOT_FOR_USERS.keys(), "describe the pool as CONTRIBUTING.md shows"


def test_every_limit_constant_named_like_a_shared_pool_is_in_the_list_of_resource_pools():
    listed = {pool.source for pool in ROWS}
    listed |= {limit.source for area in WITHOUT_PRINCIPALS for limit in LIMITS[area]}
    names = {source for source in limits_of_the_code() if POOL_WORDS.search(source.partition(":")[2])}
    unlisted = {source for source in names - listed if "PER_PRINCIPAL" not in source}
    assert unlisted == NO_POOLS.keys(), "describe the pool as CONTRIBUTING.md shows"


def test_every_documented_limit_that_is_no_shared_pool_names_the_one_item_it_applies_to():
    rows = [limit.what for area in LIMITS.keys() - WITHOUT_PRINCIPALS for limit in LIMITS[area]]
    assert [what for what in rows if not is_of_one_thing(what)] == [], "is it a pool?"


def test_resource_pool_checks_detect_an_undeclared_pool():
    for code in "asyncio.Queue(10)", "FairQueue[Job](2)", "Ledger()", "threads.worker('name', 4)":
        assert builds_a_pool(ast.parse(code))
    for what in "cursors", "cursors of a broker", "partitions of all cursors":
        assert not is_of_one_thing(what)
    assert is_of_one_thing("partitions of a cursor")
