"""Transforms that have stopped, wait, have no runner, or have written dead letters."""

from contextlib import contextmanager

from tests.conformance.client import Client, fresh
from tests.features.data_rules.masks import mask
from tests.features.transforms import guests
from tests.features.transforms.modules import import_module
from tests.features.transforms.runners import transform_runner
from tests.health.stage import findings_of, proves
from tests.health.tenancy import broker_with_tenant, found_for
from tests.shipped.broker import ShippedBroker
from tests.shipped.clocks import HOUR, WallClock
from tests.shipped.registry import user_with
from tests.shipped.tenants import admin_of, rivven_as


@contextmanager
def transform_on(broker, code):
    """Yields a client, the SDK, and the name and topics of a transform whose module is imported."""
    with Client(broker.connection()) as client, admin_of(broker) as admin:
        import_module(admin, code, name := fresh("t"), 1)
        yield client, admin, name, {"input": client.create_topic(), "outputs": [client.create_topic()]}
        admin.delete_transform(name)


def reason_of(admin, name):
    return next(each["reason"] for each in admin.transforms() if each["name"] == name)


def about_transforms(node):
    return [each.code for each in findings_of(node) if each.area == "transform"]


@proves("TRANSFORM_DOWN", "TRANSFORM_DEAD_LETTERS")
def transform_that_meets_a_bad_record_and_a_new_mask(stage):
    broker, tenant = stage.shared(broker_with_tenant)
    with (
        transform_on(broker, guests.trap_on(b"bad")) as (client, admin, name, topics),
        transform_runner(broker, stage.directory) as runner,
    ):
        client.produced(topics["input"], b"bad")
        admin.deploy_transform(name, **topics)
        [finding] = stage.see(broker, "TRANSFORM_DOWN")
        assert finding.subject == name and "trapped" in finding.text and finding.unhealthy
        assert "--dead-letter" in finding.remedy
        assert not found_for(broker, tenant.account(), "TRANSFORM_DOWN")
        letters = client.create_topic()
        admin.deploy_transform(name, **topics, dead_letter=letters)
        stage.see_gone(broker, "TRANSFORM_DOWN")

        [finding] = stage.see(broker, "TRANSFORM_DEAD_LETTERS")
        assert finding.subject == name and letters in finding.text and not finding.unhealthy
        runner.until(lambda: client.fetch(letters, 0).last_stable_offset >= 2)  # With its marker.
        rivven_as(broker, None, "topic", "trim", letters, "--all", "--yes", check=True)
        stage.see_gone(broker, "TRANSFORM_DEAD_LETTERS")

        rights = {"group:transform.*": ["consume", "alter"], "transactional-id:transform.*": ["produce"]}
        deployer = user_with(broker, rights | {"topic:*": ["consume", "produce"]})
        with admin_of(broker, deployer) as own:
            own.deploy_transform(name, **topics)
            admin.add_data_rules([mask(topics["input"])])
            [finding] = stage.see(broker, "TRANSFORM_DOWN")
            assert "it waits" in finding.text and "unmask on rule:cards" in finding.text
            own.deploy_transform(name, **topics)
        stage.see_gone(broker, "TRANSFORM_DOWN")
        admin.remove_data_rules(["cards"])


@proves("TRANSFORM_WITHOUT_RUNNER")
def transform_that_no_runner_starts(stage):
    broker = ShippedBroker(stage.directory / "broker")
    clock = WallClock(broker)
    with broker, transform_on(broker, guests.copy()) as (_, admin, name, topics):
        admin.deploy_transform(name, **topics)
        assert about_transforms(broker) == []
        clock.set(HOUR)
        [finding] = stage.see(broker)
        assert finding.subject == name and "rivven connect" in finding.remedy
        with transform_runner(broker, stage.directory / "runner"):
            stage.see_gone(broker)


@proves("TRANSFORM_WITHOUT_RUNNER", cluster=True)
def transform_whose_runner_is_killed(stage):
    cluster = stage.cluster
    with transform_on(cluster[1], guests.copy()) as (_, admin, name, topics):
        runner = transform_runner(cluster[1], stage.directory)
        admin.deploy_transform(name, **topics)
        with runner:
            runner.says(f"{name} runs")
            runner.until(lambda: admin.group(f"transform.{name}").members)
        [finding] = stage.see(cluster)
        assert finding.subject == name and finding.unhealthy and len(finding.nodes) == 1
        assert reason_of(admin, name) == "no runner is working on it"
        with runner:
            stage.see_gone(cluster)
            runner.until(lambda: not reason_of(admin, name))
            assert about_transforms(cluster[2]) == []
