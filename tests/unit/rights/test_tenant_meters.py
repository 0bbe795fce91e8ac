"""Rates, sums and the loop's parts of tenants on one node, and what is written of them."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from rivven.errors import ErrorCode, RivvenError
from rivven.features.tenants.usage.audit_events import PERIOD_MS, UsageEvents
from rivven.features.tenants.usage.cpu_shares import event_loop_allowances
from rivven.rights.tenant_meters import Meters, SharedRate
from rivven.telemetry.instruments import LABEL_VALUES_MAX
from rivven.telemetry.tenant_metrics import OTHERS, TenantMetrics


class Acme:
    def __init__(self, of_tenant=None, of_prod=None):
        self.now, self.causes, self.refusals = 0.0, [], []
        self.meters = Meters(lambda: self.now, lambda name, _: self.causes.append(name), self.refusals.append)
        self.tenant = self.meters.open("acme", 1, of_tenant or {}, None)
        self.prod = self.meters.open("acme/prod", 2, of_prod or {}, self.tenant)
        self.test = self.meters.open("acme/test", 3, {}, self.tenant)


def test_tenant_stays_throttled_for_past_overuse_when_the_nodes_part_of_its_rate_quota_changes():
    rate = SharedRate("rate", 100, 1.0, 0.0)
    assert rate.use(400, 0.0) == 3
    rate.change(100, 0.5, 1.0)
    assert rate.debt_seconds(1.0) == 4


def test_node_with_a_tiny_part_of_a_rate_quota_throttles_a_tenant_only_until_the_next_usage_report():
    assert SharedRate("rate", 1000, 0.001, 0.0).use(100, 0.0) == 1


def test_rate_limits_of_a_namespace_and_of_its_tenant_both_apply():
    acme = Acme({"consumer_byte_rate": 1000}, {"consumer_byte_rate": 100})
    assert acme.prod.answered(0, 300) == 2000
    assert acme.test.answered(0, 700) == 0
    assert acme.test.answered(0, 500) == 500
    assert acme.causes == ["namespace_consumer_byte_rate", "tenant_consumer_byte_rate"]
    assert acme.test.answered(0, produces=True) == 0, "a producer waits for the consumers' debt"


def test_tenant_meters_count_request_time_in_percent_and_mutations_in_partitions():
    acme = Acme({"request_percentage": 50, "controller_mutation_rate": 10})
    acme.prod.charge_mutations(30)
    assert acme.prod.answered(0, mutates=True) == 2000
    assert acme.prod.answered(1.0) == 1000


def test_debt_for_partitions_is_never_forgiven_but_a_refused_change_gets_its_charge_back():
    acme = Acme({"controller_mutation_rate": 1})
    acme.prod.charge_mutations(1000)
    acme.now = 500
    assert acme.test.debt(acme.test.mutations).seconds
    acme.prod.charge_mutations(-1000)
    assert not acme.test.debt(acme.test.mutations).seconds and not acme.prod.figures()


def test_debt_for_bytes_ends_within_a_minute():
    acme = Acme({"consumer_byte_rate": 10})
    acme.prod.answered(0, 2**31)
    acme.now = 61
    assert acme.prod.answered(0, 1) == 0


def test_tombstones_may_double_a_full_namespace_and_no_more():
    acme, size = Acme({"storage": 1000}), 10 << 20

    def takes_tombstones_at(stored):
        acme.prod.set("storage", stored)
        acme.meters.check_storage()
        return acme.prod.takes_tombstones()

    assert [takes_tombstones_at(times * size) for times in (1, 2, 3, 2)] == [True, True, False, True]
    acme.prod.set("storage", 0)
    acme.meters.check_storage()
    assert [takes_tombstones_at(stored) for stored in (1000, size)] == [True, False]


def test_tenant_quota_counts_usage_on_all_nodes_and_namespaces_and_its_refusal_names_the_quota():
    acme = Acme({"groups": 3})
    acme.tenant.elsewhere = {"groups": 1}
    acme.prod.take("groups")
    acme.test.take("groups")
    with pytest.raises(RivvenError, match="groups=3 of tenant acme") as refused:
        acme.prod.take("groups")
    assert refused.value.code is ErrorCode.POLICY_VIOLATION and acme.refusals == [refused.value.message]
    acme.meters.close(acme.test)
    acme.test.add("groups", -1)
    assert acme.tenant.here == {"groups": 1}


@pytest.mark.parametrize(
    ("busy", "used", "held", "root", "expected"),
    [
        (0.8, {"a": 0.7, "b": 0.1}, (), False, {}),
        (1.0, {"a": 1.0}, (), False, {}),
        (1.0, {"a": 1.0}, (), True, {"a": 0.5}),
        (1.0, {"a": 0.49, "b": 0.01}, (), False, {"a": 0.25}),
        (1.0, {"a": 0.5, "b": 0.4, "c": 0.1}, (), False, {"a": 0.4}),
        (1.0, {"a": 0.9} | dict.fromkeys(range(100), 0.001), (), False, {"a": 0.5}),
        (1.0, {"a": 0.05, "b": 0.05}, (), True, {}),
        (0.5, {"a": 0.49, "b": 0.01}, ("a",), False, {"a": 0.5}),
        (0.2, {"a": 0.19, "b": 0.01}, ("a",), False, {}),
        (0.5, {"a": 0.5}, ("a",), False, {}),
    ],
)
def test_busy_event_loop_throttles_only_tenants_that_use_more_than_an_equal_part_of_it(
    busy, used, held, root, expected
):
    assert event_loop_allowances(busy, used, held, root=root) == pytest.approx(expected)


def test_each_active_namespace_gets_a_signed_usage_event_every_hour():
    acme, written, clock = Acme(), [], SimpleNamespace(now_ms=lambda: round(acme.now * 1000))
    events = UsageEvents(acme.meters, SimpleNamespace(event=written.append), clock, 7)
    acme.prod.add("storage", 50)
    for acme.now in 10, 3599, 3600, 3601, 7200:
        acme.prod.answered(0.25, 100)
        events.write_if_due()
    assert [(each.tenant, each.namespace, each.signed) for each in written] == [("acme", "prod", True)] * 2
    shown = "from_ms", "to_ms", "fetched_bytes", "request_ms", "storage", "node_id"
    assert [[each.details[name] for name in shown] for each in written] == [
        [0, PERIOD_MS, 300, 750, 50, 7],
        [PERIOD_MS, 2 * PERIOD_MS, 200, 500, 50, 7],
    ]


def test_tenant_metric_labels_are_bounded_and_lose_no_counts():
    metrics = TenantMetrics(("tenant", "namespace"))
    for number in range(LABEL_VALUES_MAX + 50):
        metrics.add(("acme", str(number)), {"produced_bytes": 1})
    series = {labels: gauge.value for labels, gauge in metrics.families()[0].children()}
    assert len(series) == LABEL_VALUES_MAX and series[OTHERS, OTHERS] == 51
