"""Nodes share a rate through their reports, while load moves, messages get lost and controllers change."""

from __future__ import annotations

import heapq
import random
from collections import Counter
from itertools import count

import pytest
from msgspec import msgpack

from rivven.api.throttling import Throttling
from rivven.rights.quota_allocator import QuotaAllocator, UsageGrant, UsageReport
from rivven.rights.quotas import FETCH_BYTES, Quotas, RequestRates
from rivven.rights.tenant_meters import SUMS, Meters
from tests.seeds import seeds
from tests.unit.api.throttling import Heard
from tests.unit.moments import RestlessClock

SEEDS = seeds(4)
QUOTA = 1000.0
TENANT, NAMESPACE = 1, 2


class Sharing:
    """Each node has one client, which fetches `wants[node]` a second unless it is told to wait."""

    def __init__(self, seed, nodes=3):
        self.chance, self.now, self.loss = random.Random(seed), 0.0, 0.0
        self.nodes, self.meters, self.wants = {}, {}, dict.fromkeys(range(nodes), 0.0)
        self.served = {node: Counter() for node in self.wants}
        self.books, self.order, self.due, self.reports = count(), count(), [], []
        self.clocks = {node: RestlessClock(lambda: 1000 * self.now, f"{seed} {node}") for node in self.wants}
        self.elect()
        for node in self.wants:
            self.start(node)
            self.later(self.chance.random(), self.report, node)
            self.later(self.chance.random(), self.request, node)

    def start(self, node):
        meters = self.nodes[node] = Meters(self.clocks[node].monotonic, lambda *_: None, lambda _: None)
        meters.even_share = 1 / len(self.wants)
        tenant = meters.open("acme", TENANT, {"consumer_byte_rate": QUOTA, "connections": 5}, None)
        self.meters[node] = meters.open("acme/prod", NAMESPACE, {}, tenant)

    def elect(self):
        self.book = QuotaAllocator(f"book-{next(self.books)}", SUMS, self.now)

    def later(self, seconds, step, node):
        heapq.heappush(self.due, (self.now + seconds, next(self.order), step, node))

    def run(self, seconds):
        end = self.now + seconds
        while self.due[0][0] < end:
            self.now, _, step, node = heapq.heappop(self.due)
            step(node)
        self.now = end

    def request(self, node):
        pause = self.chance.uniform(0.02, 0.06)
        if size := round(self.wants[node] * 0.04):
            self.served[node][int(self.now)] += size
            pause = max(pause, self.meters[node].answered(0.0, size) / 1000)
        self.later(pause, self.request, node)

    def report(self, node):
        self.later(1.0, self.report, node)
        self.clocks[node].wander(0.2)
        report = self.nodes[node].report()
        self.reports.append(report)
        if self.book is not None and self.chance.random() >= self.loss:
            sent = msgpack.decode(msgpack.encode(report), type=UsageReport)
            grant = self.book.take(node, sent, self.wants, self.now)
            if self.chance.random() >= self.loss:
                self.nodes[node].granted(report, msgpack.decode(msgpack.encode(grant), type=UsageGrant))

    def part(self, begin, end, *nodes):
        """How much of the quota was served between these seconds."""
        served = sum(self.served[node][at] for node in nodes or self.wants for at in range(begin, end))
        return served / (end - begin) / QUOTA


@pytest.mark.parametrize("seed", SEEDS)
def test_only_busy_node_of_three_gets_most_of_a_cluster_wide_quota_even_when_the_load_moves(seed):
    sharing = Sharing(seed)
    sharing.wants |= {0: 5000, 1: 25, 2: 25}
    sharing.run(20)
    sharing.wants |= {0: 25, 2: 5000}
    sharing.run(20)
    assert sharing.part(6, 20, 0) > 0.9 and sharing.part(25, 40, 2) > 0.9
    assert sharing.part(1, 40, 1) > 0.9 * 25 / QUOTA, "the quiet node was held back"
    assert sharing.part(0, 40) < 1.05


@pytest.mark.parametrize("seed", SEEDS)
def test_busy_nodes_get_equal_parts_of_a_tenants_quota(seed):
    sharing = Sharing(seed, 5)
    sharing.wants |= {0: 5000, 1: 2000, 2: 700, 3: 100}
    sharing.run(30)
    assert [round(sharing.part(5, 30, node), 1) for node in range(4)] == [0.3, 0.3, 0.3, 0.1]


@pytest.mark.medium
@pytest.mark.parametrize("seed", SEEDS)
def test_tenant_never_gets_much_more_than_its_quota_under_random_faults(seed):
    sharing = Sharing(seed, 3 + seed % 3)
    chance, sharing.loss = sharing.chance, 0.2
    while sharing.now < 90:
        for node in sharing.wants:
            sharing.wants[node] = chance.choice((0, 0, 50, 400, 5000))
            held = sharing.meters[node].here.get("connections", 0)
            sharing.meters[node].add("connections", chance.randrange(3) - held)
        if chance.random() < 0.3:
            sharing.elect()
        if chance.random() < 0.1:
            sharing.start(chance.choice(list(sharing.wants)))
        sharing.run(chance.uniform(1, 8))
    assert max(sharing.part(begin, begin + 10) for begin in range(80)) <= 2  # As the reference says.
    assert sharing.part(0, 90) < 1.05
    sharing.loss = 0
    sharing.run(5)
    total = sum(meter.here.get("connections", 0) for meter in sharing.meters.values())
    for meter in sharing.meters.values():
        assert meter.tenant.here.get("connections", 0) + meter.tenant.elsewhere.get("connections", 0) == total
        assert (meter.refusal("connections") is not None) == (total >= 5)


@pytest.mark.parametrize("seed", SEEDS)
def test_client_quota_rate_is_unaffected_by_wall_clock_jumps(seed):
    now_ms, served = 0, Counter()
    clock = RestlessClock(lambda: now_ms, seed)
    quotas = Quotas(lambda: (1, {(("user", "alice"),): {FETCH_BYTES: QUOTA}}), RequestRates())
    throttling = Throttling(quotas, clock, Heard())
    while now_ms < 100_000:
        clock.wander(0.1)
        served[now_ms // 20_000] += 500
        now_ms += max(10, throttling.take(quotas.client_bucket(FETCH_BYTES, "alice", ""), {"t": 500}))
    assert [round(served[period] / 20 / QUOTA, 1) for period in range(1, 5)] == [1.0] * 4


def test_nodes_keep_their_last_quota_shares_without_a_controller():
    sharing = Sharing(0)
    sharing.wants |= {0: 5000, 1: 25, 2: 25}
    sharing.run(10)
    sharing.book, sharing.wants[1] = None, 5000
    sharing.run(60)
    assert sharing.part(10, 70, 0) > 0.9 and sharing.part(10, 70) < 1.1


def test_new_controller_keeps_the_quota_share_of_a_node_it_has_not_heard_from():
    sharing = Sharing(0)
    sharing.wants |= {0: 5000, 1: 5000, 2: 5000}
    sharing.run(10)
    sharing.due = sorted(each for each in sharing.due if each[2:] != (sharing.report, 2))
    sharing.elect()
    sharing.run(20)
    assert 0.95 < sharing.part(10, 30) < 1.05


def test_node_that_is_down_loses_its_quota_share_and_its_usage_totals():
    sharing = Sharing(0)
    sharing.wants |= {0: 5000, 1: 5000}
    sharing.meters[1].add("connections", 5)
    sharing.run(10)
    assert "connections=5 of tenant acme" in sharing.meters[0].refusal("connections")
    del sharing.wants[1]
    sharing.due = sorted(each for each in sharing.due if each[3] != 1)
    sharing.run(20)
    assert sharing.part(13, 30, 0) > 0.95 and sharing.meters[0].refusal("connections") is None


def test_quota_usage_report_lists_only_active_tenants_and_namespaces():
    sharing = Sharing(0)
    for number in range(10, 1010):
        sharing.nodes[0].open(f"idle-{number}", number, {"consumer_byte_rate": QUOTA}, None).add("storage", 9)
    sharing.wants[0] = 100
    sharing.run(5)
    assert {realm for report in sharing.reports[-3:] for realm in (*report.rates, *report.figures)} == {1, 2}
    sharing.wants[0] = 0
    sharing.run(35)
    assert not any(report.rates or report.figures for report in sharing.reports[-3:])
