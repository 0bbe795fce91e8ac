"""A source connector that is down, or leaves out a table. `tests/connect` has the runner that reports it."""

from tests.health.stage import proves
from tests.health.tenancy import broker_with_tenant, found_for
from tests.shipped.tenants import admin_of


@proves("SOURCE_TABLES_STOPPED")
def source_with_a_stopped_table(stage):
    broker, tenant = stage.shared(broker_with_tenant)
    # The last report of an ended source does not expire, however long the fronts take.
    report = {"runner": "r", "state": "ended"}
    with admin_of(broker) as admin:
        admin.report_source("shop", report | {"stopped_tables": 1})
        [finding] = stage.see(broker)
        assert finding.subject == "shop" and not finding.unhealthy
        assert not found_for(broker, tenant.account(), "SOURCE_TABLES_STOPPED")
        admin.report_source("shop", report | {"stopped_tables": 0})
        stage.see_gone(broker)
        admin.forget_source("shop")


@proves("SOURCE_DOWN")
def source_that_has_stopped(stage):
    broker, tenant = stage.shared(broker_with_tenant)
    with admin_of(broker) as admin:
        admin.report_source("shop", {"runner": "r", "state": "stopped"})
        [finding] = stage.see(broker)
        assert finding.subject == "shop" and finding.unhealthy
        assert not found_for(broker, tenant.account(), "SOURCE_DOWN")
        admin.report_source(
            "shop", {"runner": "r", "state": "ended"}
        )  # An operator has shut the runner down.
        stage.see_gone(broker)
        admin.forget_source("shop")
