"""Changes the cluster's dynamic defaults, which librdkafka's client cannot address."""

from rivven.protocol.api import ApiKey
from rivven.protocol.messages import IncrementalAlterConfigsRequest
from tests.conformance.client import Client


def set_cluster_default(node, name, value):
    kind = IncrementalAlterConfigsRequest
    config = kind.AlterableConfig(name=name, config_operation=0, value=str(value))
    resource = kind.AlterConfigsResource(resource_type=4, resource_name="", configs=[config])
    with Client(node.connection()) as client:
        [answer] = client.call(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, kind(resources=[resource])).responses
    assert answer.error_code == 0, answer
