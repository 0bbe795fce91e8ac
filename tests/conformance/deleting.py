"""Topics that are deleted with a grace period, or protected from deletion."""

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.features.tiered_storage.backups import FEW_PARTITIONS

GRACE = FEW_PARTITIONS | {"delete.topic.grace.ms": 3_600_000}
ENCRYPTED = {"storage": {"encryption": {"enabled": True}}}


def deleted(client, *values, name=None):
    name = client.create_topic(name)
    client.produced(name, *values)
    topic_id = client.topic_id(name)
    assert client.delete_topic(name) == 0
    return name, topic_id


def files_of(broker, topic_id):
    return list((broker.data / "partitions").glob(f"{topic_id}-*"))


def protect(client, name, value):
    kind = m.IncrementalAlterConfigsRequest
    configs = [kind.AlterableConfig(name="deletion.protection", value=value)]
    resource = kind.AlterConfigsResource(resource_type=2, resource_name=name, configs=configs)
    return (
        client.call(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, kind(resources=[resource])).responses[0].error_code
    )
