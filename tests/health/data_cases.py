"""Data rules that withhold stored records, and transforms that have lost their place."""

from rivven.features.data_rules.unmatched_mask_warnings import TOPICS_MAX
from tests.conformance.client import Client
from tests.features.data_rules.masks import mask
from tests.features.tiered_storage.tiered import delete_records
from tests.features.transforms import guests
from tests.features.transforms.modules import import_module
from tests.features.transforms.runners import transform_runner
from tests.health.stage import proves
from tests.health.tenancy import broker_with_tenant, found_for
from tests.shipped.registry import user_with
from tests.shipped.tenants import admin_of


@proves("DATA_RULE_CONFLICT")
def mask_that_withholds_records(stage):
    broker, tenant = stage.shared(broker_with_tenant)
    with Client(broker.connection()) as client, admin_of(broker) as admin:
        client.produced(client.create_topic("payments"), b"no JSON")
        admin.add_data_rules([mask("payments")])
        [finding] = stage.see(broker)
        assert finding.subject == "topic payments" and "withholds stored records" in finding.text
        for reader in tenant.account(), user_with(broker, {"cluster": ["describe"]}):
            assert not found_for(broker, reader, "DATA_RULE_CONFLICT")
        masked = user_with(broker, {"cluster": ["describe"], "topic:payments": ["consume"]})
        assert not found_for(broker, masked, "DATA_RULE_CONFLICT")
        assert found_for(broker, masked, "DATA_RULES_UNCHECKED")
        admin.remove_data_rules(["cards"])
        stage.see_gone(broker)


@proves("DATA_RULES_UNCHECKED")
def more_masked_topics_than_a_review_takes(stage):
    broker, _ = stage.shared(broker_with_tenant)
    with Client(broker.connection()) as client, admin_of(broker) as admin:
        admin.add_data_rules([mask("masked-*")])
        topics = [client.create_topic(f"masked-{number}") for number in range(TOPICS_MAX + 1)]
        [finding] = stage.see(broker)
        assert finding.subject.startswith("records of masked-") and not finding.unhealthy
        assert all(client.delete_topic(topic) == 0 for topic in topics)
        stage.see_gone(broker)
        admin.remove_data_rules(["cards"])


@proves("TRANSFORM_SKIPPED_INPUT", "TRANSFORM_LOST_OFFSETS")
def transform_that_loses_input_and_offsets(stage):
    broker, tenant = stage.shared(broker_with_tenant)
    runner, group = transform_runner(broker, stage.directory), "transform.copy"

    def run_until_committed(offset):
        with runner:
            runner.until(lambda: client.committed(group, source).committed_offset == offset)
            assert runner.stop() == 0

    with Client(broker.connection()) as client, admin_of(broker) as admin:
        source, target = client.create_topic(), client.create_topic()
        import_module(admin, guests.copy(), "copy", 1)
        admin.deploy_transform("copy", input=source, outputs=[target])
        client.produced(source, b"read")
        run_until_committed(1)

        client.produced(source, b"deleted", b"kept")
        delete_records(client, source, 2)
        [finding] = stage.see(broker, "TRANSFORM_SKIPPED_INPUT")
        assert finding.subject == "copy" and finding.text.startswith("1 input records")
        assert not found_for(broker, tenant.account(), "TRANSFORM_SKIPPED_INPUT")
        run_until_committed(3)
        admin.deploy_transform("copy", input=source, outputs=[target], fuel=20_000_000)
        stage.see_gone(broker, "TRANSFORM_SKIPPED_INPUT")

        admin.delete_group(group)
        stage.see(broker, "TRANSFORM_LOST_OFFSETS")
        admin.reset_group(group, source, 3)
        stage.see_gone(broker, "TRANSFORM_LOST_OFFSETS")
        admin.delete_transform("copy")
