"""Lists within a message."""

from rivven_shared.listing import first_few, first_lines, format_nodes


def test_nodes_are_named_in_order_and_in_the_right_number():
    assert format_nodes([2]) == "node 2"
    assert format_nodes({10, 9}) == "nodes 9, 10"


def test_list_is_cut_only_beyond_its_limit():
    assert first_few([], 2) == ""
    assert first_few([1, 2], 2) == "1, 2"
    assert first_few(range(1_002), 2, separator=",") == "0,1 and 1,000 more"
    assert first_lines(["a", "b"], 2) == ["a", "b"]
    assert first_lines(["a", "b", "c"], 2) == ["a", "b", "and 1 more"]


def test_total_counts_items_that_the_caller_has_left_out():
    assert first_few(["a"], 2, total=5) == "a and 4 more"
    assert first_lines(["a", "b"], 2, total=3) == ["a", "b", "and 1 more"]
