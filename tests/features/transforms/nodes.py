"""Three nodes, which the helpers for runners can use in the place of one broker."""

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.cluster.served import SETTINGS, coordinator
from tests.conformance.transactional import Transactional
from tests.shipped.cluster import ShippedCluster


class ThreeNodes(ShippedCluster):
    def __init__(self, directory):
        super().__init__(directory, settings=SETTINGS | {"num.partitions": 1})
        self.pki, self.admin = self[1].pki, self[1].admin

    def admin_url(self):
        return ",".join(node.admin_url() for node in self.nodes.values())

    def group_coordinator(self, group):
        return coordinator(self, group)

    def transaction_coordinator(self, name):
        with self.client() as client:
            return self.until(
                lambda: (node := Transactional(client, name).coordinator()) in self.running and node
            )

    def transactional_ids(self, prefix):
        found = []
        for node_id in self.running:
            with self.client(node_id) as client:
                found += client.call(
                    ApiKey.LIST_TRANSACTIONS, 0, m.ListTransactionsRequest()
                ).transaction_states
        return [each.transactional_id for each in found if each.transactional_id.startswith(prefix)]

    def lose(self, node_id, meanwhile):
        """Kill a node, which stays away until `meanwhile` has returned."""
        self[node_id].kill()
        meanwhile()
        self.start()
        self.wait_whole()
