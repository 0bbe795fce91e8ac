"""Which quota applies, who shares it, and how long somebody over it waits."""

from collections.abc import Mapping

import pytest

from rivven.rights.quotas import (
    ALLOWANCES_MAX,
    CONNECTIONS,
    FETCH_BYTES,
    PRODUCE_BYTES,
    PRODUCE_WAIT_MAX_S,
    WAIT_MAX_S,
    Allowances,
    Quotas,
    RequestRate,
    RequestRates,
    resolve,
)
from rivven.types import QuotaEntity

LEVELS: list[QuotaEntity] = [
    (("client-id", "c"), ("user", "u")),
    (("client-id", None), ("user", "u")),
    (("user", "u"),),
    (("client-id", "c"), ("user", None)),
    (("client-id", None), ("user", None)),
    (("user", None),),
    (("client-id", "c"),),
    (("client-id", None),),
]


class Charged(Quotas):
    """Finds the buckets, charges them at once, and returns the longest wait."""

    def use(self, key, user, client_id, amount, now):
        return longest(self.client_bucket(key, user, client_id), amount, now)

    def use_topic(self, key, topic, amount, now):
        return longest(self.topic_buckets(key, [topic]), amount, now)

    def use_request(self, user, address, topics, now):
        return longest(self.request_rate_buckets(user, address, topics), 1, now)


def longest(buckets, amount, now):
    return max((bucket.use(amount, now) for bucket in buckets), default=0)


class Stored:
    def __init__(self, table: Mapping[QuotaEntity, Mapping[str, float]]) -> None:
        self.version = 1
        self.table = table

    def change(self, table: Mapping[QuotaEntity, Mapping[str, float]]) -> None:
        self.version += 1
        self.table = table

    def __call__(self) -> tuple[int, Mapping[QuotaEntity, Mapping[str, float]]]:
        return self.version, self.table


def quotas(table: Mapping[QuotaEntity, Mapping[str, float]]) -> Quotas:
    return Charged(Stored(table), RequestRates())


@pytest.mark.parametrize("first", range(len(LEVELS)))
def test_most_specific_quota_level_wins(first: int) -> None:
    table = {entity: {PRODUCE_BYTES: float(rank)} for rank, entity in enumerate(LEVELS) if rank >= first}
    found = resolve(table, PRODUCE_BYTES, "u", "c")
    assert found is not None
    assert found.rate == first


def test_each_quota_key_is_resolved_independently() -> None:
    table = {LEVELS[0]: {PRODUCE_BYTES: 1.0}, LEVELS[5]: {FETCH_BYTES: 2.0}}
    found = resolve(table, FETCH_BYTES, "u", "c")
    assert found is not None
    assert found.rate == 2.0
    assert resolve(table, CONNECTIONS, "u", "c") is None


def test_quota_of_another_user_does_not_apply() -> None:
    assert resolve({(("user", "v"),): {PRODUCE_BYTES: 1.0}}, PRODUCE_BYTES, "u", "c") is None


def test_quota_delays_nothing_within_the_rate_and_throttles_overuse_proportionally() -> None:
    limited = quotas({(("user", "u"),): {PRODUCE_BYTES: 100.0}})
    assert limited.use(PRODUCE_BYTES, "u", "c", 100, now=0) == 0
    assert limited.use(PRODUCE_BYTES, "u", "c", 50, now=0) == pytest.approx(0.5)
    assert limited.use(PRODUCE_BYTES, "u", "c", 0, now=0.5) == 0
    assert limited.use(PRODUCE_BYTES, "u", "c", 100, now=1.5) == 0


def test_clients_of_a_user_share_its_quota_and_users_do_not_share_a_default() -> None:
    limited = quotas({(("user", None),): {PRODUCE_BYTES: 100.0}})
    assert limited.use(PRODUCE_BYTES, "u", "a", 100, now=0) == 0
    assert limited.use(PRODUCE_BYTES, "u", "b", 100, now=0) == pytest.approx(1.0)
    assert limited.use(PRODUCE_BYTES, "v", "a", 100, now=0) == 0


def test_default_client_quota_gives_each_client_its_own_allowance() -> None:
    limited = quotas({(("client-id", None),): {PRODUCE_BYTES: 100.0}})
    assert limited.use(PRODUCE_BYTES, "u", "a", 100, now=0) == 0
    assert limited.use(PRODUCE_BYTES, "v", "a", 100, now=0) == pytest.approx(1.0)
    assert limited.use(PRODUCE_BYTES, "u", "b", 100, now=0) == 0


@pytest.mark.parametrize(("key", "cap_s"), [(FETCH_BYTES, WAIT_MAX_S), (PRODUCE_BYTES, PRODUCE_WAIT_MAX_S)])
def test_throttle_time_is_capped_but_the_quota_debt_remains(key: str, cap_s: float) -> None:
    limited = quotas({(("user", "u"),): {key: 1.0}})
    assert limited.use(key, "u", "c", 1000, now=0) == cap_s
    assert limited.use(key, "u", "c", 0, now=cap_s) == WAIT_MAX_S


def test_connection_quota_of_zero_refuses_every_connection() -> None:
    limited = quotas({(("ip", "10.0.0.1"),): {CONNECTIONS: 0.0}})
    assert limited.use_connection("10.0.0.1", now=0, patience_s=4) is None
    assert limited.use_connection("10.0.0.2", now=0) == 0


def test_topics_and_addresses_have_their_own_and_default_quotas() -> None:
    limited = quotas(
        {
            (("topic", "a"),): {PRODUCE_BYTES: 10.0},
            (("topic", None),): {PRODUCE_BYTES: 100.0},
            (("ip", None),): {CONNECTIONS: 1.0},
        }
    )
    assert limited.use_topic(PRODUCE_BYTES, "a", 20, now=0) == pytest.approx(1.0)
    assert limited.use_topic(PRODUCE_BYTES, "b", 20, now=0) == 0
    assert limited.use_topic(FETCH_BYTES, "a", 1e9, now=0) == 0
    assert limited.use_connection("::1", now=0) == 0
    assert limited.use_connection("::1", now=0, patience_s=4) == pytest.approx(1.0)


def test_quota_manager_is_inactive_until_a_quota_is_set_and_follows_changes() -> None:
    stored = Stored({})
    limited = Charged(stored, RequestRates())
    assert not limited.active
    assert limited.use(PRODUCE_BYTES, "u", "c", 1e12, now=0) == 0
    stored.change({(("user", "u"),): {PRODUCE_BYTES: 10.0}})
    assert limited.active
    assert limited.limits(PRODUCE_BYTES)
    assert limited.use(PRODUCE_BYTES, "u", "c", 20, now=0) == pytest.approx(1.0)
    stored.change({(("user", "u"),): {PRODUCE_BYTES: 1000.0}})
    assert limited.use(PRODUCE_BYTES, "u", "c", 20, now=0) == 0
    stored.change({})
    assert not limited.active


def test_request_rate_limits_apply_in_total_per_client_per_address_and_per_topic() -> None:
    two = RequestRate(2, 2)
    for rates, other in (
        (RequestRates(everybody=two), ("v", "10.0.0.2", ["b"])),
        (RequestRates(per_client=two), ("u", "10.0.0.2", ["b"])),
        (RequestRates(per_address=two), ("v", "10.0.0.1", ["b"])),
        (RequestRates(per_topic=two), ("v", "10.0.0.2", ["a"])),
    ):
        limited = Charged(Stored({}), rates)
        assert limited.active
        assert [limited.use_request("u", "10.0.0.1", ["a"], now=0) for _ in range(2)] == [0, 0]
        assert limited.use_request(*other, now=0) == pytest.approx(0.5)
    limited = Charged(Stored({}), RequestRates(per_client=two, per_topic=two))
    for _ in range(3):
        limited.use_request("u", "10.0.0.1", ["a"], now=0)
    assert limited.use_request("v", "10.0.0.1", ["b"], now=0) == 0


def test_quota_state_is_bounded_and_a_backward_clock_grants_no_credit() -> None:
    allowances = Allowances()
    for number in range(ALLOWANCES_MAX + 10):
        allowances.use((str(number),), 1, 1, 1, now=0)
    assert len(allowances._known) == ALLOWANCES_MAX
    assert allowances.use(("x",), 1, 1, 1, now=10) == 0
    assert allowances.use(("x",), 1, 1, 1, now=5) == pytest.approx(1.0)


def test_changing_one_users_quota_does_not_reset_the_throttling_of_another() -> None:
    mine: QuotaEntity = (("user", "u"),)
    other: QuotaEntity = (("user", "v"),)
    stored = Stored({mine: {PRODUCE_BYTES: 10.0}})
    limited = Charged(stored, RequestRates())
    assert limited.use(PRODUCE_BYTES, "u", "c", 60, now=0) == pytest.approx(5.0)
    stored.change({mine: {PRODUCE_BYTES: 10.0}, other: {PRODUCE_BYTES: 1.0}})
    assert limited.use(PRODUCE_BYTES, "u", "c", 0, now=0) == pytest.approx(5.0)
    stored.change({mine: {PRODUCE_BYTES: 20.0}})
    assert limited.use(PRODUCE_BYTES, "u", "c", 0, now=0) == 0, "its own change does"


@pytest.mark.parametrize("patience_s", [0, 4])
def test_address_that_keeps_retrying_is_admitted_at_its_connection_rate(patience_s: float) -> None:
    limited = quotas({(("ip", None),): {CONNECTIONS: 2.0}})
    turns = [limited.use_connection("10.0.0.1", tick / 16, patience_s) for tick in range(60 * 16 + 1)]
    burst = 2
    assert sum(turn is not None for turn in turns) == burst + 2 * (60 + patience_s)


@pytest.mark.parametrize("producers", [2, 20])
@pytest.mark.parametrize("request_bytes", [100, 2_000, 12_000])
def test_producers_that_share_a_quota_get_its_rate_together(producers: int, request_bytes: int) -> None:
    limited = quotas({(("user", "u"),): {PRODUCE_BYTES: 1_000.0}})
    ready, sent = [0.0] * producers, [0] * producers
    while (now := min(ready)) < 600:
        one = ready.index(now)
        sent[one] += request_bytes
        ready[one] += max(0.001, limited.use(PRODUCE_BYTES, "u", "c", request_bytes, now=now))
    assert 600_000 <= sum(sent) <= 601_000 + producers * request_bytes
    assert min(sent) >= 0.75 * 600_000 / producers
