"""Limits the depth of expressions, because Cedar is recursive and a deep one crashes the process.

Nesting above a limit is refused. A chain of ``||`` or ``&&`` parses as a tree that is as deep as the chain is
long, so brackets are added to balance it to logarithmic depth. The meaning is unchanged, because both
operators are associative, also for errors and short-circuiting. This module reads only brackets and
operators, and leaves the rest to Cedar's parser.

For example, ``a || b || c || d`` becomes ``(a || b) || (c || d)``. `limit_nesting` does that to a policy's
text before it is parsed, and `merge_conditions` to its clauses before it is compiled. `check_schema` and
`check_json` only refuse.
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
"""The most declarations in a Cedar schema. Each may refer to the next, and Cedar follows them recursively."""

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
    """The part of a Cedar policy's text that was read since a bracket opened.

    `text` is finished. The current expression is `alternatives` joined by ``||``. Its current alternative is
    `conditions` joined by ``&&``, and `term` has the tokens of the current condition.
    """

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

    def finish_condition_text(self) -> None:
        self.conditions.append("".join(self.term))
        self.term = []
        self.operators = 0

    def end_alternative(self) -> None:
        self.finish_condition_text()
        self.alternatives.append(_join_balanced(self.conditions, "&&"))
        self.conditions = []

    def end_expression(self) -> None:
        self.end_alternative()
        self.text.append(_join_balanced(self.alternatives, "||"))
        self.alternatives = []


def limit_nesting(policy: str) -> str:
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
    open_brackets = [outer]
    depth = 0  # of all open brackets but the last
    for token in _TOKEN.finditer(policy):
        innermost = open_brackets[-1]
        text = token.group()
        if text == "||":
            innermost.end_alternative()
        elif text == "&&":
            innermost.finish_condition_text()
        elif text in (",", ":", ";", "if", "then", "else"):
            # These tokens delimit a whole expression.
            innermost.end_expression()
            innermost.text.append(text)
            if text == "if":
                innermost.ifs += 1
            elif text in (",", ";"):
                innermost.ifs = 0
        elif text in _CLOSING and len(open_brackets) > 1:
            innermost.end_expression()
            open_brackets.pop()
            depth -= open_brackets[-1].depth
            open_brackets[-1].term += *innermost.text, text
        else:
            innermost.term.append(text)
            # The outermost level has only the scope and the clauses, which do not nest.
            if text in _DEEPENING and innermost is not outer:
                innermost.operators += 1
            if text in _OPENING:
                depth += innermost.depth
                open_brackets.append(_Bracket())
        if depth + open_brackets[-1].depth > NESTING_MAX:
            raise NestedTooDeep(token.start())
    while True:  # leave unclosed brackets for Cedar's parser to refuse
        innermost = open_brackets.pop()
        innermost.end_expression()
        if not open_brackets:
            return "".join(innermost.text)
        open_brackets[-1].term += innermost.text


def check_schema(schema: str) -> None:
    """Raises NestedTooDeep if the records or types of a schema are nested too deeply."""
    depth = declarations = 0
    for token in _TOKEN.finditer(schema):
        text = token.group()
        if text == ";":
            declarations += 1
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
        if found[1]:  # An opening bracket. Strings are matched too, so that brackets in them are skipped.
            depth += 1
        elif found.group() in "]}":
            depth -= 1
        if depth > JSON_LEVELS_MAX:
            raise NestedTooDeep


def merge_conditions(policy: dict[str, Any]) -> dict[str, Any]:
    """Merge the ``when`` and ``unless`` clauses of a policy's JSON form, because they also form a chain."""
    clauses = policy["conditions"]
    if len(clauses) <= CHAIN_MAX:
        return policy
    bodies = [
        clause["body"] if clause["kind"] == "when" else {"!": {"arg": clause["body"]}} for clause in clauses
    ]
    while len(bodies) > 1:
        bodies = [_conjunction(*bodies[index : index + 2]) for index in range(0, len(bodies), 2)]
    return {**policy, "conditions": [{"kind": "when", "body": bodies[0]}]}


def _conjunction(left: Any, right: Any = None) -> Any:
    return left if right is None else {"&&": {"left": left, "right": right}}


def _join_balanced(members: list[str], operator: str) -> str:
    """Join `members` with `operator`, bracketed in pairs so that they form a balanced tree."""
    while len(members) > 2:
        members = [
            f"({operator.join(two)})" if len(two := members[index : index + 2]) == 2 else two[0]
            for index in range(0, len(members), 2)
        ]
    return operator.join(members)
