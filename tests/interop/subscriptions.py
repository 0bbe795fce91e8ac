"""Subscriptions to the metrics of clients (KIP-714), over the raw wire."""

from rivven.protocol import messages as m
from tests.conformance.sharing import ask
from tests.conformance.transactional import worst


def subscribe(client, name, **settings):
    """None deletes a setting."""
    kind = m.IncrementalAlterConfigsRequest
    configs = [
        kind.AlterableConfig(
            name=key.replace("_", "."), config_operation=int(value is None), value=str(value)
        )
        for key, value in settings.items()
    ]
    resource = kind.AlterConfigsResource(resource_type=16, resource_name=name, configs=configs)
    return worst(ask(client, kind(resources=[resource])))


def listed(client):
    return [
        each.resource_name for each in client.call(74, 0, m.ListConfigResourcesRequest()).config_resources
    ]
