"""Handlers leave the names and ids of topics, groups and transactions to the gate
(`rivven.api.name_authorization`).
"""

import ast

import pytest

from tests.architecture.source import REQUEST_PATH, select

GATE = {
    f"rivven.api.{name}" for name in ("authorization_gate", "dispatch", "name_authorization", "name_filters")
}

QUESTIONS = {"allowed", "authorized_operations", "decide", "filter", "grants", "grants_one", "probe", "sees"}
"""The methods of `Access` that take names."""

UNMARKED_TYPES = {"ResourceType.CLUSTER", "ResourceType.USER"}

TAKE_NAMES = {"require_stored", "resolve", "visible"}
"""The methods of `Names` for names that are not in the request."""

ASKS, LOOKS_UP, FILTERS, DIGS = "asks about a name", "looks an id up", "filters", "digs a name out"

EXCEPTIONS = {
    # A prepared request asks again what the gate asked for the first of its kind.
    "rivven.api.produce_fast_path": {ASKS},
    "rivven.api.fetch_fast_path": {ASKS},
    # They ask about the names of rules and sources, which no request has.
    "rivven.features.data_rules.topic_rules": {ASKS},
    "rivven.features.transforms.rights": {ASKS},
    # It asks what others may read, about a topic that has passed the gate.
    "rivven.api.deleted_topic_readers": {ASKS},
    # It serves other nodes, and only with ids that have passed the gate on one of them.
    "rivven.api.share.coordinator_relay": {LOOKS_UP},
    # It counts the partitions of a topic whose deletion has passed the gate.
    "rivven.api.mutation_quota": {LOOKS_UP},
    # It counts a principal's partitions, and no name leaves it.
    "rivven.api.partition_fair_shares": {FILTERS},
}


def offences(tree):
    found, harmless = set(), set()
    for node in ast.walk(tree):  # A call comes before its function.
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
            arguments = [ast.unparse(argument) for argument in node.args]
            if UNMARKED_TYPES.intersection(arguments):
                harmless.add(node.func)
            if node.func.attr in TAKE_NAMES and any("request." in argument for argument in arguments):
                found.add(DIGS)
        elif isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Load):
            if node.attr in QUESTIONS and node not in harmless:
                found.add(ASKS)
            elif node.attr == "topics_by_id":
                found.add(LOOKS_UP)
        elif isinstance(node, ast.alias) and node.name in ("filter_with_pauses", "visible_names"):
            found.add(FILTERS)
    return found


def test_request_handlers_do_not_translate_topic_or_group_names_themselves():
    gate = select(*GATE)
    found = {name: offences(each.tree) for name, each in select(*REQUEST_PATH).items() if name not in gate}
    assert {name: kinds for name, kinds in found.items() if kinds} == EXCEPTIONS


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("context.access.allowed(Operation.READ, ResourceType.TOPIC, item.name)", {ASKS}),
        ("partial(rights.filter, Operation.READ, kind)", {ASKS}),
        ("access.sees(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)", set()),
        ("self._image().topics_by_id.get(key)", {LOOKS_UP}),
        ("from rivven.api.name_filters import visible_names", {FILTERS}),
        ("context.names.resolve(READ_TOPIC, request.topic)", {DIGS}),
    ],
)
def test_handler_name_check_detects_each_kind_of_violation(source, expected):
    assert offences(ast.parse(source)) == expected
