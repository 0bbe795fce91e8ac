"""Data rules that withhold stored records, and transforms that have lost their place."""

from rivven.features.data_rules.unmatched_mask_warnings import TOPICS_MAX
from tests.conformance.client import Client
from tests.conformance.sharing import Sharer, configure
from tests.features.data_rules.masks import mask
from tests.features.tiered_storage.tiered import delete_records
from tests.features.transforms import guests
from tests.features.transforms.modules import import_module
from tests.features.transforms.runners import transform_runner
from tests.health.stage import proves
from tests.health.tenancy import broker_with_tenant, found_for
from tests.shipped.registry import user_with
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until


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


@proves("JOBS_MASKED")
def queue_that_waits_at_a_mask(stage):
    broker, tenant = stage.shared(broker_with_tenant)
    with Client(broker.connection()) as client, admin_of(broker) as admin:
        client.produced(client.create_topic("refunds"), b'{"card": "4111"}')
        assert configure(client, "refunds", auto_offset_reset="earliest", jobs_enable="true") == 0
        admin.add_data_rules([mask("refunds")])
        account = user_with(broker, {"topic:refunds": ["consume"], "group:refunds": ["join"]})
        with Client(broker.connection(account=account)) as masked:
            worker = Sharer(masked, "refunds")
            until(lambda: not worker.fetch(max_wait_ms=200) and found_for(broker, None, "JOBS_MASKED"))
            [finding] = stage.see(broker)
            assert finding.subject == "queue refunds" and "unmask" in finding.text
            for reader in tenant.account(), user_with(broker, {"cluster": ["describe"]}):
                assert not found_for(broker, reader, "JOBS_MASKED")
            worker.beat()  # On a slow host, asking all fronts outlasts its membership.
            worker.connect(masked)
            admin.remove_data_rules(["cards"])
            assert worker.wait() == [(b'{"card": "4111"}', 1)]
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
    group = "transform.copy"
    with Client(broker.connection()) as client, admin_of(broker) as admin:
        source, target = client.create_topic(), client.create_topic()
        client.produced(source, b"read", b"deleted", b"kept")
        import_module(admin, guests.copy(), "copy", 1)
        deployed = admin.deploy_transform("copy", input=source, outputs=[target])
        # A stopped runner stays in its group for a while, so the test commits and reports as one does.
        assert client.commit(group, source, 1) == 0
        admin.report_transform("copy", deployed["serial"], "runner", "committed")
        admin.delete_group(group)
        stage.see(broker, "TRANSFORM_LOST_OFFSETS")
        admin.reset_group(group, source, 1)
        stage.see_gone(broker, "TRANSFORM_LOST_OFFSETS")

        delete_records(client, source, 2)
        [finding] = stage.see(broker, "TRANSFORM_SKIPPED_INPUT")
        assert finding.subject == "copy" and finding.text.startswith("1 input records")
        assert not found_for(broker, tenant.account(), "TRANSFORM_SKIPPED_INPUT")
        with transform_runner(broker, stage.directory) as runner:
            runner.until(lambda: client.committed(group, source).committed_offset == 3)
            assert runner.stop() == 0
        admin.deploy_transform("copy", input=source, outputs=[target])
        stage.see_gone(broker, "TRANSFORM_SKIPPED_INPUT")
        admin.delete_transform("copy")
