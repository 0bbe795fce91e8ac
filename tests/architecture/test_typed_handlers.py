"""Handlers name the message classes, so that mypy sees a wrong field."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

from tests.architecture.source import REQUEST_PATH, select

MAY_USE_ANY = {
    "rivven.api.dispatch": "carries the messages of every API",
    "rivven.api.api_table": "holds the handlers of every API",
    "rivven.api.authorization_gate.deny": "the items are those of a Kafka request or of a route",
    "rivven.api.share.coordinator_relay": "the reply of a coordinator depends on the command",
    "rivven.features.data_rules.enforcer": "the result depends on the work, and crosses a pipe",
    "rivven.features.data_rules.rule_engine_jobs": "the result depends on the work, and crosses a pipe",
    "rivven.api.name_filters._compile": "re2 has no types",
}
"""Modules and functions that handle no request of their own, and why their types are open."""

Function = ast.FunctionDef | ast.AsyncFunctionDef


def functions() -> Iterator[tuple[str, Function]]:
    for name, module in select(*REQUEST_PATH).items():
        yield from ((name, node) for node in module.nodes if isinstance(node, Function))


def annotations(function: Function) -> str:
    found = [node.annotation for node in ast.walk(function.args) if isinstance(node, ast.arg)]
    return " ".join(ast.unparse(each) for each in (*found, function.returns) if each)


def test_no_request_handler_is_annotated_with_any() -> None:
    found = {
        module if module in MAY_USE_ANY else f"{module}.{function.name}"
        for module, function in functions()
        if re.search(r"\bAny\b", annotations(function))
    }
    assert found == set(MAY_USE_ANY)


def test_handler_response_type_matches_its_request_type() -> None:
    """A row of the table names only its request, so mypy would not notice the response of another API."""
    pairs = 0
    for module, function in functions():
        requests = set(re.findall(r"\bm\.(\w+)Request\b", annotations(function)))
        responses = set(re.findall(r"\bm\.(\w+)Response\b", annotations(function)))
        if requests and responses:
            pairs += 1
            assert requests == responses, f"{module}.{function.name}"
    assert pairs > 70
