"""The bucket may have records whose schemas were registered after its copy of the metadata was made."""

import pytest
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.serialization import MessageField, SerializationContext

from rivven.features.tiered_storage.backup.object_format import snapshot_key
from tests.features.tiered_storage.backups import (
    FEW_PARTITIONS,
    backed_up,
    lose_disks,
    restore,
    wait_for_backup,
)
from tests.features.tiered_storage.tiered import consume, produce
from tests.shipped.broker import ShippedBroker
from tests.shipped.registry import RegistryHttp, confluent_client, record
from tests.shipped.tenants import admin_of, make_tenant

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PAID, SWAPPED = record("order", "cents"), record("cents", "order")
PAYMENT = {"order": "7", "cents": "1999"}
CONTEXT = SerializationContext("payments", MessageField.VALUE)


def pay(node, account):
    """Writes a payment, and returns the id that its schema has got."""
    with confluent_client(node, account) as registry:
        value = AvroSerializer(registry, PAID)(PAYMENT, CONTEXT)
    produce(node.connection(account=account), "payments", [value])
    return int.from_bytes(value[1:5])


def decode(node, account, value):
    """Returns the payment, or the registry's error code."""
    with confluent_client(node, account) as registry:
        try:
            return AvroDeserializer(registry)(value, CONTEXT)
        except SchemaRegistryError as error:
            return error.error_code


def test_restored_registry_gives_the_id_of_a_lost_schema_to_no_other_schema(seaweed, tmp_path):
    remote = seaweed.settings(backup=True, backup_interval=0.5)
    with ShippedBroker(tmp_path / "node", settings=FEW_PARTITIONS, extra=backed_up(remote)) as node:
        accounts = node.admin, make_tenant(node, "acme").account()
        for account in accounts:
            with admin_of(node, account) as admin:
                admin.create_topic("payments", partitions=1)
        with RegistryHttp(node) as registry:  # The tenant's registry stays empty.
            kept_id = registry.register("notes-value", '"string"')
        wait_for_backup(node)
        key = remote["prefix"] + snapshot_key(0)
        earlier_metadata = seaweed.read(key)
        lost_ids = [pay(node, account) for account in accounts]
        wait_for_backup(node)
        node.kill()
        seaweed.write(key, earlier_metadata)  # As if only the records had been uploaded since.
        done = restore(node, "--force", "--keyring", lose_disks(node, tmp_path / "kept"))
        assert done.returncode == 0, done.stderr
        node.start()

        for account, lost_id in zip(accounts, lost_ids, strict=True):
            [(_, value)] = consume(node.connection(account=account), "payments")[0]
            with RegistryHttp(node, account) as registry:
                new_id = registry.register("refunds-value", SWAPPED)
                assert decode(node, account, value) == 40403
                assert new_id > lost_id
                assert registry.ask("PUT", "/mode/payments-value", {"mode": "IMPORT"}) == {"mode": "IMPORT"}
                assert registry.register("payments-value", PAID, id=lost_id) == lost_id
            assert decode(node, account, value) == PAYMENT
        with RegistryHttp(node) as registry:
            assert registry.register("notes-value", '"string"') == kept_id
