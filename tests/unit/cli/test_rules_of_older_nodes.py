"""A node that cannot say which masks a change lifts does not lift them in silence."""

from types import SimpleNamespace

from rivven_client.admin.data_rules import replace_rules


def test_data_rule_change_through_an_older_node_warns_which_masks_may_have_been_removed():
    def warnings(**members):
        answer = {"revision": 2, "added": ["new"], "changed": [], "removed": [], "warnings": [], **members}
        return replace_rules(SimpleNamespace(put=lambda route, body: answer), [])["warnings"]

    [warning] = warnings(removed=["cards"], changed=["mails"])
    assert warning.endswith("may have lifted a mask: cards, mails")
    assert warnings() == warnings(removed=["valid"], lifted=[]) == []
