"""A rule that is added or removed changes the index, which decides as if it had been built anew."""

from __future__ import annotations

import random

from rivven.rights.authorizer import Action, Decision
from rivven.rights.rule_index import RuleIndex
from rivven.types import AclBinding, Operation, PatternType, Permission, ResourceType

NAMES = [letter * length for letter in "abc" for length in range(1, 6)]
TOPIC, READ = ResourceType.TOPIC, Operation.READ


def decisions(book: RuleIndex) -> list[Decision]:
    book.refresh()
    view = book.views.get("ann") or book.view("ann", ("User:ann",), "::1")
    return [book.decide_any(view, READ, TOPIC), *(view.decide(Action(READ, TOPIC, name)) for name in NAMES)]


def test_acl_index_is_updated_in_place_and_obeys_every_change() -> None:
    chance = random.Random(1)
    rules = [
        AclBinding(TOPIC, str(n), PatternType.LITERAL, "User:bob", "*", READ, Permission.ALLOW)
        for n in range(10)
    ]

    def new_book() -> RuleIndex:
        return RuleIndex(
            "acl",
            lambda: (0, tuple(rules)),
            lambda rule: (str(rule), ""),
            allow_everyone_if_no_acl_found=True,
        )

    book = new_book()
    decisions(book)
    for _ in range(300):
        index = book.index
        if len(rules) > 16:
            for _ in range(chance.randrange(1, 7)):
                del rules[chance.randrange(10, len(rules))]
        pattern = chance.choice([PatternType.LITERAL, PatternType.PREFIXED])
        who, host = chance.choice(["User:ann", "User:bob", "User:*"]), chance.choice(["*", "0::1", "::2"])
        permission = chance.choice([Permission.ALLOW, Permission.DENY])
        rules.append(AclBinding(TOPIC, chance.choice(NAMES), pattern, who, host, READ, permission))
        assert decisions(book) == decisions(new_book())
        assert book.index is index
    # As many rules as before, but not the same ones.
    rules[0] = AclBinding(TOPIC, "*", PatternType.LITERAL, "User:ann", "*", READ, Permission.DENY)
    assert decisions(book) == decisions(new_book())
