"""Which nodes a cluster's region admits, and how a mirror's rules become ordinary ones."""

import pytest

from rivven.cluster.metadata.data_rules import DataRules, RulesRevision
from rivven.cluster.metadata.mirrors.inherited_rules import Inherited, adopt_rules, merge_rules
from rivven.cluster.metadata.regions import Location, check_same_region
from rivven.config.load import ConfigError, validate
from rivven.errors import RivvenError
from rivven.protocol.schema import NULL_UUID
from rivven.rules.rule import DataRule, MaskField


@pytest.mark.parametrize(
    ("regions", "node_id", "location", "admitted"),
    [
        (("", ""), 0, Location("a"), True),
        (("a", ""), 1, Location(), True),
        (("a", ""), 1, Location("a"), True),
        (("a", ""), 1, Location("b"), False),
        (("a", ""), 0, Location(), False),
        (("a", "a"), 2, Location(), False),
        (("a", "a"), 2, Location("b", "a"), False),
        (("a", "a"), 0, Location("b"), False),
        (("a", "a"), 0, Location("b", "a"), True),
        (("a", "a"), 0, Location("", "a"), True),
        (("b", "a"), 0, Location("b", "a"), True),
        (("b", "a"), 1, Location("a"), True),
        (("b", "a"), 1, Location("b", "a"), True),
        (("b", "a"), 1, Location("c", "a"), False),
    ],
)
def test_cluster_region_can_be_set_and_corrected_node_by_node(regions, node_id, location, admitted):
    members = dict(enumerate(map(Location, regions)))
    if admitted:
        check_same_region(members, node_id, location)
    else:
        with pytest.raises(RivvenError, match="but the cluster lies in"):
            check_same_region(members, node_id, location)


@pytest.mark.parametrize(
    ("section", "said"),
    [
        ({"data_residency": {}}, "cluster: data_residency needs cluster.region"),
        ({"region": "a", "data_residency": {"allowed_regions": ["b"]}}, "must include the region a"),
        ({"region": "EU West"}, "cluster.region: a region's name must have"),
        ({"region": "a", "data_residence": {}}, "did you mean data_residency"),
        ({"region": "a", "voters": 3}, "cluster.listener: is required"),
    ],
)
def test_invalid_region_configuration_is_refused_with_its_key(section, said):
    listeners = [{"name": "main", "bind": "127.0.0.1:0", "protocol": "plaintext"}]
    with pytest.raises(ConfigError, match=said):
        validate({"insecure": True, "listeners": listeners, "cluster": section}, "file")


def rule(name, field, *topics):
    return DataRule(name, topics, MaskField(fields=(field,)))


def test_data_rules_inherited_by_a_mirror_merge_with_equal_local_ones_and_are_renamed_on_a_name_clash():
    own = DataRules()
    own.apply(RulesRevision(4, (rule("cards", "card", "a*"), rule("names", "name", "z")), "user:ann", 0), 1)
    entries = [Inherited(NULL_UUID, rules=(rule("cards", "card", t), rule("names", "nick", t))) for t in "ab"]
    assert merge_rules(own.covering("a"), entries[0].rules) == (own.rules[0], rule("names", "nick", "a"))
    adopted = adopt_rules(own, entries, 0)
    assert adopted.number == 5
    assert adopted.rules == (
        rule("cards", "card", "a*", "b"),
        own.rules[1],
        rule("names-2", "nick", "a", "b"),
    )
