"""What a reader of the restart check sees of a node's reasons. tests/interop has it with a real broker."""

import pytest

from rivven.cluster.node_reports import unreadable_topics_reason
from rivven.http.admin.cluster.restart_reasons import visible_reason
from rivven.types import Operation


class Reader:
    def __init__(self, *topics, alters=False):
        self.topics, self.alters = topics, alters

    def sees(self, operation, _kind, name):
        return self.alters if operation is Operation.ALTER else name in self.topics


OF_0_7_0 = "after a restart the records of a, b, @acme/default.2/pay and 4 more would be unreadable: kek-7"


@pytest.mark.parametrize(
    ("reason", "allowed", "denied"),
    [
        (OF_0_7_0, Reader("a", "b", alters=True), Reader("a", "b")),
        (unreadable_topics_reason(["a", "pay"], "kek-7"), Reader("a", "pay"), Reader("a", alters=True)),
        ("/etc/policies/acme/pay.cedar: line 3", Reader(alters=True), Reader()),
    ],
)
def test_reason_names_only_topics_keys_and_tenants_that_its_reader_may_see(reason, allowed, denied):
    assert visible_reason(reason, allowed, {"acme"}) == reason
    shown = visible_reason(reason, denied, {"acme"})
    assert shown and not any(word in shown for word in ("acme", "pay", "kek-7"))


def test_reason_about_the_nodes_own_files_needs_no_further_right():
    reason = "server.tls.key_path: /etc/rivven/server.key: No such file or directory"
    assert visible_reason(reason, Reader(), {"acme"}) == reason
