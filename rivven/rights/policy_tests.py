"""Parses and runs YAML tests of policies and roles.

    tests:
      - name: shipping reads orders            # optional
        principal: user:shipper
        groups: [warehouse]                    # optional, as are roles, scope and context
        roles: [consumer]
        action: consume                        # an action, or one of Kafka's operations
        resource: topic:orders
        context: {address: 10.0.0.1, tls: true, hour: 9, weekday: 1}
        expected: allow                        # or deny

Pure: bytes in, results out; nothing else is accepted. An action that is several operations is allowed if each
of them is.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from msgspec import Struct

from rivven.config.strict_yaml import YamlProblem, parse_mapping
from rivven.core.permission_actions import ACTIONS, TYPE_WORDS, WordError, operations_for, parse_resource
from rivven.rights.authorizer import Action, canonical_host
from rivven.rights.cedar.vocabulary import CONTEXT
from rivven.rights.dry_run import Candidate, Question
from rivven.rights.operations import NAMEABLE_OPERATIONS, VALID_OPERATIONS
from rivven.rights.user_resources import in_request_spelling
from rivven.types import Operation, PatternType, Principal, ResourceType
from rivven_shared.names.principals import USER, split_principal

TESTS_MAX = 10_000
"""The most tests in one file. Each takes about a millisecond."""

_KEYS = frozenset(
    {"name", "principal", "groups", "roles", "scope", "action", "resource", "context", "expected"}
)
_TYPES = {"String": str, "Bool": bool, "Long": int, "ipaddr": str}
_RANGES = {"hour": range(24), "weekday": range(1, 8)}


class TestsRefused(ValueError):
    """An invalid policy test file. The message gives the file name and the test's number."""

    __test__ = False  # pytest collects by name


class PolicyTest(Struct, frozen=True):
    """One test of policies and roles. If `allowed` is true, every authorization request in it must be
    allowed; otherwise at least one must be denied.
    """

    name: str
    questions: tuple[Question, ...]
    allowed: bool


class Result(Struct, frozen=True):
    """A test's result. `reason` comes from the decision, or says what the test leaves unspecified."""

    name: str
    passed: bool
    expected: str
    actual: str
    reason: str


def parse_tests(text: bytes, source: str) -> list[PolicyTest]:
    """Parses a YAML file of policy tests. `source` is its name for messages. Raises TestsRefused."""
    try:
        document = parse_mapping(text, typed=True)
    except YamlProblem as problem:
        raise TestsRefused(f"{source}: {problem.where or 'the file'}: {problem.reason}") from None
    entries = document.get("tests")
    if not isinstance(entries, list) or set(document) != {"tests"}:
        raise TestsRefused(
            f"{source}: the test file must be a mapping with one key, tests, that holds a list"
        )
    if not 0 < len(entries) <= TESTS_MAX:
        raise TestsRefused(f"{source}: the file holds {len(entries)} tests, but must hold 1 to {TESTS_MAX}")
    found = []
    for number, entry in enumerate(entries, 1):
        try:
            found.append(_parse_test(entry, number))
        except (ValueError, WordError) as error:
            raise TestsRefused(f"{source}: test {number}: {error}") from None
    return found


def run_tests(tests: list[PolicyTest], candidate: Candidate) -> Iterator[Result]:
    """Runs policy tests against the rules in `candidate`, and yields each test's result in order."""
    for test in tests:
        expected = "allow" if test.allowed else "deny"
        answers = [candidate.ask(question, scoped=True) for question in test.questions]
        decisions = [answer.decision for answer in answers if answer.decision is not None]
        refused = [decision for decision in decisions if not decision.allowed]
        # The result depends on an attribute that the test omits. One denial would settle it anyway.
        if len(decisions) < len(answers) and not refused:
            missing = dict.fromkeys(name for answer in answers for name in answer.missing)
            yield Result(test.name, False, expected, "open", f"the test does not say: {', '.join(missing)}")
            continue
        actual, reason = ("deny", refused[0].reason) if refused else ("allow", decisions[0].reason)
        yield Result(test.name, actual == expected, expected, actual, reason)


def _parse_test(entry: Any, number: int) -> PolicyTest:
    if not isinstance(entry, dict):
        raise ValueError(
            "a test must be a mapping, with keys such as principal, action, resource and expected"
        )
    unknown = sorted(set(map(str, entry)) - _KEYS)
    if unknown:
        raise ValueError(f"unknown key {unknown[0]!r}; a test's keys are: {', '.join(sorted(_KEYS))}")
    expected = entry.get("expected")
    if expected not in ("allow", "deny"):
        raise ValueError("expected: must be allow or deny, as the result that the test expects")
    kind, name = _parse_resource(_parse_text(entry, "resource"))
    principal = _parse_principal(_parse_text(entry, "principal"))
    scope = _parse_texts(entry, "scope") if "scope" in entry else None
    context = _parse_context(entry.get("context") or {})
    questions = tuple(
        Question(
            principal,
            Action(operation, kind, name),
            _parse_texts(entry, "groups"),
            _parse_texts(entry, "roles"),
            scope,
            context=context,
        )
        for operation in _parse_operations(_parse_text(entry, "action"), kind)
    )
    title = entry.get("name") or f"{entry['principal']} {entry['action']} {entry['resource']}"
    return PolicyTest(f"{number}: {title}", questions, expected == "allow")


def _parse_text(entry: dict[str, Any], key: str) -> str:
    value = entry.get(key)
    if not isinstance(value, str) or not value:
        raise ValueError(f"{key}: must be a non-empty string")
    return value


def _parse_texts(entry: dict[str, Any], key: str) -> tuple[str, ...]:
    values = entry.get(key) or []
    if not isinstance(values, list) or not all(isinstance(value, str) for value in values):
        raise ValueError(f"{key}: must be a list of strings")
    return tuple(values)


def _parse_principal(text: str) -> Principal:
    kind, name = split_principal(text)
    if kind != USER or not name:
        raise ValueError(f"principal: must be written user:NAME, not {text!r}")
    return Principal("User", name)


def _parse_resource(text: str) -> tuple[ResourceType, str]:
    """Parse a test's `resource`, which must name exactly one resource, into its type and name."""
    kind, colon, name = text.partition(":")
    patterns = parse_resource(text, None if not colon or kind.lower() == "cluster" else "literal")
    if len(patterns) != 1 or patterns[0].pattern_type is not PatternType.LITERAL or name == "*":
        raise ValueError(f"resource: must name one resource, TYPE:NAME or cluster, not {text!r}")
    return patterns[0].resource_type, in_request_spelling(patterns[0]).name


def _parse_operations(text: str, kind: ResourceType) -> tuple[Operation, ...]:
    if text in ACTIONS:
        operations = operations_for(text, TYPE_WORDS[kind])
        return tuple(sorted(VALID_OPERATIONS[kind])) if Operation.ALL in operations else operations
    try:
        operation = Operation[text.upper().replace("-", "_")]
    except KeyError:
        raise ValueError(f"action: {text!r} is neither an action nor an operation of Kafka") from None
    if operation not in NAMEABLE_OPERATIONS[kind]:
        raise ValueError(f"action: {text} has no meaning on a {TYPE_WORDS[kind]}")
    return (operation,)


def _parse_context(context: Any) -> dict[str, Any]:
    if not isinstance(context, dict):
        raise ValueError("context: must be a mapping of request attributes, such as address, tls and hour")
    for name, value in context.items():
        if name not in CONTEXT:
            raise ValueError(f"context: unknown key {name!r}; the valid keys are: {', '.join(CONTEXT)}")
        kind = _TYPES[CONTEXT[name]]
        if type(value) is not kind or (name in _RANGES and value not in _RANGES[name]):
            raise ValueError(f"context.{name}: {value!r} has the wrong type or is out of range")
    if "address" in context:
        return {**context, "address": canonical_host(context["address"])}
    return dict(context)
