"""Limits the depth of expressions, because Cedar is recursive and a deep one crashes the process.

Nesting above a limit is refused. A chain of ``||`` or ``&&`` parses as a tree that is as deep as the chain is
long, so brackets are added to balance it to logarithmic depth. The meaning is unchanged, because both
operators are associative, also for errors and short-circuiting. This module reads only brackets and
operators, and leaves the rest to Cedar's parser.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any

NESTING_MAX = 50
"""The most brackets, ``if`` and operators nested around one value. Cedar's parser takes about 10 KB of stack
per bracket, and its JSON reader accepts 128 levels, two per operator.

Limit (Files read while running): nesting depth of a Cedar policy. Refusal: at start: exit code 3; later: the
last valid content stays in force, the log says why.
"""

JSON_LEVELS_MAX = 110
"""The depth limit of a policy's JSON form. The rest of Cedar's 128 levels is for joining its clauses."""

DECLARATIONS_MAX = 1_000
"""Most declarations in a schema. Each may refer to the next, and the engine follows them all."""

CHAIN_MAX = 16
"""The longest operator chain, or list of policy clauses, that is not rebalanced."""

_TOKEN = re.compile(
    r'(?P<plain>(?:\s|//[^\r\n]*|::|"(?:[^"\\]|\\.)*"?)+)|(?P<word>\w+)|(?P<sign>\|\||&&|.)', re.DOTALL
)
_DEEPENING = frozenset("([{.+-*!")
_OPENING, _CLOSING = frozenset("([{"), frozenset(")]}")
_JSON_BRACKET = re.compile(r'"(?:[^"\\]|\\.)*"|([\[{])|[\]}]', re.DOTALL)


class NestedTooDeep(ValueError):
    """A policy or schema is nested too deeply for Cedar. `at` is the offset in its text."""

    def __init__(self, at: int = 0, reason: str = f"nested deeper than {NESTING_MAX} levels") -> None:
        super().__init__(reason)
        self.at = at


@dataclass(slots=True)
class _Bracket:
    """The text read since a bracket opened: the finished part, and the current expression as a list of
    alternatives, each of which is a list of conditions."""

    text: list[str] = field(default_factory=list)
    alternatives: list[str] = field(default_factory=list)
    conditions: list[str] = field(default_factory=list)
    term: list[str] = field(default_factory=list)
    operators: int = 0
    """The number of operators so far in the current condition. Each makes the tree one level deeper."""
    ifs: int = 0
    """The number of ``if`` that the current expression is nested in."""

    @property
    def depth(self) -> int:
        return self.operators + self.ifs

    def end_condition(self) -> None:
        self.conditions.append("".join(self.term))
        self.term, self.operators = [], 0

    def end_alternative(self) -> None:
        self.end_condition()
        self.alternatives.append(_halved(self.conditions, "&&"))
        self.conditions = []

    def end_expression(self) -> None:
        self.end_alternative()
        self.text.append(_halved(self.alternatives, "||"))
        self.alternatives = []


def shallow(policy: str) -> str:
    """Return the text of a Cedar policy with brackets added that balance its long chains of operators. Raises
    NestedTooDeep.
    """
    if (
        # Most policies have too few operators to be deep, wherever they stand.
        sum(map(policy.count, _DEEPENING)) + policy.count("if") <= NESTING_MAX
        and policy.count("||") + policy.count("&&") <= CHAIN_MAX
    ):
        return policy
    outer = _Bracket()
    open_ones = [outer]
    depth = 0  # of all open brackets but the last
    for token in _TOKEN.finditer(policy):
        last, text = open_ones[-1], token.group()
        if text == "||":
            last.end_alternative()
        elif text == "&&":
            last.end_condition()
        elif text in (",", ":", ";", "if", "then", "else"):
            # These tokens delimit a whole expression.
            last.end_expression()
            last.text.append(text)
            if text == "if":
                last.ifs += 1
            elif text in (",", ";"):
                last.ifs = 0
        elif text in _CLOSING and len(open_ones) > 1:
            last.end_expression()
            open_ones.pop()
            depth -= open_ones[-1].depth
            open_ones[-1].term += *last.text, text
        else:
            last.term.append(text)
            if text in _DEEPENING and last is not outer:
                last.operators += 1
            if text in _OPENING:
                depth += last.depth
                open_ones.append(_Bracket())
        if depth + open_ones[-1].depth > NESTING_MAX:
            raise NestedTooDeep(token.start())
    while True:  # leave unclosed brackets for Cedar's parser to refuse
        last = open_ones.pop()
        last.end_expression()
        if not open_ones:
            return "".join(last.text)
        open_ones[-1].term += last.text


def check_schema(schema: str) -> None:
    """Raises NestedTooDeep if the records or types of a schema are nested too deeply."""
    depth = declarations = 0
    for token in _TOKEN.finditer(schema):
        text = token.group()
        declarations += text == ";"
        if declarations > DECLARATIONS_MAX:
            raise NestedTooDeep(
                token.start(), f"the Cedar schema has more than {DECLARATIONS_MAX} declarations"
            )
        if text in "([{<":
            depth += 1
        elif text in ")]}>":
            depth -= 1
        if depth > NESTING_MAX:
            raise NestedTooDeep(token.start())


def check_json(policy: str) -> None:
    """Raises NestedTooDeep if a policy's JSON form is too deep for Cedar to read back."""
    if policy.count("{") + policy.count("[") <= JSON_LEVELS_MAX:
        return
    depth = 0
    for found in _JSON_BRACKET.finditer(policy):
        if found[1]:
            depth += 1
        elif found.group() in "]}":
            depth -= 1
        if depth > JSON_LEVELS_MAX:
            raise NestedTooDeep


def joined(policy: dict[str, Any]) -> dict[str, Any]:
    """Merge the ``when`` and ``unless`` clauses of a policy's JSON form, because they also form a chain."""
    clauses = policy["conditions"]
    if len(clauses) <= CHAIN_MAX:
        return policy
    bodies = [
        clause["body"] if clause["kind"] == "when" else {"!": {"arg": clause["body"]}} for clause in clauses
    ]
    while len(bodies) > 1:
        bodies = [_both(*bodies[index : index + 2]) for index in range(0, len(bodies), 2)]
    return {**policy, "conditions": [{"kind": "when", "body": bodies[0]}]}


def _both(left: Any, right: Any = None) -> Any:
    return left if right is None else {"&&": {"left": left, "right": right}}


def _halved(members: list[str], operator: str) -> str:
    """Join `members` with `operator`, bracketed in pairs so that they form a balanced tree."""
    while len(members) > 2:
        members = [
            f"({operator.join(two)})" if len(two := members[index : index + 2]) == 2 else two[0]
            for index in range(0, len(members), 2)
        ]
    return operator.join(members)
