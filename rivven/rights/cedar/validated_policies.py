"""Parses and strictly validates a set of Cedar policies, and records the ``@id`` and the line of each.

Pure: it turns strings into `ValidatedPolicies`. The module `policies` reads the files.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from rivven.rights.cedar import cedarpy_wrapper
from rivven.rights.cedar.expressions import (
    Constraint,
    Json,
    Mentions,
    Uid,
    actions_of,
    constraint_of,
    mentions_of,
    unconditional,
)
from rivven.rights.cedar.impossible_tests import PossibleRequests, misfit_of_action
from rivven.rights.cedar.nesting_limit import NestedTooDeep, limit_nesting
from rivven.rights.cedar.statements import line_of, split_statements
from rivven.rights.cedar.vocabulary import ACTION, CONTEXT

POLICIES_MAX = 10_000
"""The most policies in one directory. Parsing this many takes seconds and tens of megabytes.

Limit (Files read while running): Cedar policies. Refusal: at start: exit code 3; later: the last valid
content stays in force, the log says why.
"""

PROBLEMS_MAX = 20
"""The most problems that are reported at once; more would bury the first."""

_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:/@+-]{0,127}")
"""The syntax of an @id. Ids appear in logs, denial reasons and audit events, so an id is one plain word."""


@dataclass(frozen=True, slots=True)
class PolicyProblem:
    """Why policies were refused, where (file and line; line 0: the file as a whole), and the @id if known."""

    file: str
    line: int
    reason: str
    id: str = ""

    def __str__(self) -> str:
        location = f"{self.file}:{self.line}" if self.line else self.file
        return f"{location}: {self.id}: {self.reason}" if self.id else f"{location}: {self.reason}"


class PoliciesRefused(Exception):
    """Policies that cannot be used, with every problem found (at most PROBLEMS_MAX)."""

    def __init__(self, problems: Sequence[PolicyProblem]) -> None:
        super().__init__("; ".join(map(str, problems[:PROBLEMS_MAX])))
        self.problems = tuple(problems[:PROBLEMS_MAX])


@dataclass(frozen=True)
class Policy:
    """One parsed Cedar policy. `json` is its JSON form, and `file` is the path of its file as shown to the
    operator.
    """

    id: str
    file: str
    line: int
    text: str
    json: Json

    @property
    def permits(self) -> bool:
        return bool(self.json["effect"] == "permit")

    @property
    def location(self) -> str:
        """The policy's location, as ``file:line``."""
        return f"{self.file}:{self.line}"

    @property
    def rule(self) -> str:
        """The policy's id and location, as shown in a decision."""
        return f"{self.id} ({self.location})"

    @cached_property
    def principal(self) -> Constraint:
        return constraint_of(self.json["principal"])

    @cached_property
    def resource(self) -> Constraint:
        return constraint_of(self.json["resource"])

    @cached_property
    def actions(self) -> tuple[Uid, ...] | None:
        return actions_of(self.json["action"])

    @cached_property
    def mentions(self) -> Mentions:
        return mentions_of(self.json)

    @property
    def unconditional(self) -> bool:
        return unconditional(self.json)


class ValidatedPolicies:
    """A set of Cedar policies by id, and the schema that they were validated against."""

    def __init__(self, policies: Iterable[Policy], schema: Any) -> None:
        self.policies = {policy.id: policy for policy in policies}
        self.schema = schema

    @cached_property
    def context(self) -> frozenset[str]:
        """The context attributes that any policy refers to."""
        found = frozenset[str]().union(*(policy.mentions.context for policy in self.policies.values()))
        return frozenset(CONTEXT) if "*" in found else found

    @cached_property
    def impossible_tests(self) -> list[PolicyProblem]:
        """The tests that the schema allows, but that no request can pass."""
        groups = {
            entity["uid"]["id"]: [(parent["type"], parent["id"]) for parent in entity["parents"]]
            for entity in cedarpy_wrapper.action_entities(self.schema)
            if entity["uid"]["type"] == ACTION
        }
        requests = PossibleRequests(groups)
        return [
            PolicyProblem(policy.file, policy.line, reason, policy.id)
            for policy in self.policies.values()
            for reason in requests.impossible_tests(policy.json)
        ]


def parse_policies(texts: Mapping[str, str], source: str, schema: Any) -> ValidatedPolicies:
    """Parse policy files (text by file name), and validate them against a Cedar schema.

    `source` names the whole set in error messages. Raises PoliciesRefused with every problem.
    """
    problems: list[PolicyProblem] = []
    policies: dict[str, Policy] = {}
    for file, text in texts.items():
        for policy in _parse(file, text, problems):
            earlier = policies.setdefault(policy.id, policy)
            if earlier is not policy:
                reason = f"the @id is used twice, first in {earlier.location}"
                problems.append(PolicyProblem(policy.file, policy.line, reason, policy.id))
        if len(policies) > POLICIES_MAX:
            raise PoliciesRefused([PolicyProblem(source, 0, f"more than {POLICIES_MAX} policies")])
    problems = problems or _validate(policies, source, schema)
    if problems:
        raise PoliciesRefused(problems)
    return ValidatedPolicies(policies.values(), schema)


def _parse(file: str, content: str, problems: list[PolicyProblem]) -> list[Policy]:
    """Parses the Cedar policies of one file, each by itself so that an error has its line. Adds what is wrong
    to `problems`.
    """
    found: list[Policy] = []
    balanced_file: list[str] = []  # the file's text as it is passed to Cedar
    end = 0
    statements = split_statements(content)
    for text, line, start in statements:
        try:
            # Long chains of operators are bracketed first, because deep nesting would crash Cedar.
            balanced = limit_nesting(text)
            balanced_file += content[end:start], balanced
            end = start + len(text)
            parsed = cedarpy_wrapper.parse_policy(balanced)
        except NestedTooDeep as error:
            problems.append(PolicyProblem(file, line_of(content, start + error.at), str(error)))
            continue
        except cedarpy_wrapper.CedarRefused as error:
            problems.append(PolicyProblem(file, line, str(error)))
            continue
        name = (parsed.get("annotations") or {}).get("id")
        if name is None or not _ID.fullmatch(name):
            reason = (
                "needs an @id" if name is None else f"{name!r} cannot be an @id: letters, digits and ._:/@+-"
            )
            problems.append(PolicyProblem(file, line, reason))
            continue
        found.append(Policy(name, file, line, text, parsed))
    if len(found) == len(statements):
        _check_policy_count(file, "".join((*balanced_file, content[end:])), len(found), problems)
    return found


def _check_policy_count(file: str, content: str, number: int, problems: list[PolicyProblem]) -> None:
    """Check that Cedar counts the same number of policies in the file, because a missed policy could be a
    `forbid`.
    """
    try:
        cedars_count = cedarpy_wrapper.count_policies(content)
    except cedarpy_wrapper.CedarRefused as error:
        problems.append(PolicyProblem(file, 0, str(error)))
        return
    if cedars_count != number:
        problems.append(
            PolicyProblem(file, 0, f"read as {number} policies here and as {cedars_count} by Cedar")
        )


def _validate(policies: Mapping[str, Policy], source: str, schema: Any) -> list[PolicyProblem]:
    problems, fitting = [], []
    for each in policies.values():
        if misfit := misfit_of_action(each.json):
            problems.append(PolicyProblem(each.file, each.line, misfit, each.id))
        else:
            fitting.append(limit_nesting(each.text))
    for name, reason in cedarpy_wrapper.validate(fitting, schema):
        policy = policies.get(name)
        location = (policy.file, policy.line) if policy else (source, 0)
        problems.append(PolicyProblem(*location, reason, name))
    for policy in policies.values():
        for attribute in sorted(policy.mentions.context - set(CONTEXT) - {"*"}):
            reason = f"no request has context.{attribute}; the context has {', '.join(CONTEXT)}"
            problems.append(PolicyProblem(policy.file, policy.line, reason, policy.id))
    return problems
