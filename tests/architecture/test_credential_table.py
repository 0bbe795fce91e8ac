"""The table of `tests/promises/credential_table.py` knows each kind of credential, ending and token."""

import ast
import re
from collections import Counter
from collections.abc import Iterator
from importlib import import_module

from cryptography.x509 import ReasonFlags

from rivven.cluster.metadata.revocations import KINDS
from rivven.identity.tokens.token_service import EXTERNAL_KINDS
from tests.architecture.source import Module, select
from tests.promises import credential_table as table


def calls(name: str) -> Iterator[tuple[Module, ast.Call]]:
    for module in select("rivven").values():
        if f"{name}(" in module.text and re.search(rf"\b{name}\(", module.text):
            for node in ast.walk(module.tree):
                if isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] == name:
                    yield module, node


def test_each_place_that_makes_a_token_or_session_has_a_row():
    for name, rows in table.MADE_IN.items():
        found = Counter(module.path for module, _ in calls(name))
        assert found == {path: len(made) for path, made in rows.items()}, name
    named = {row for rows in table.MADE_IN.values() for made in rows.values() for row in made}
    assert set(filter(callable, named)) <= {*table.MAKERS, *table.USES}


def test_each_kind_of_credential_has_a_row():
    kinds = set(EXTERNAL_KINDS)
    for module, call in calls("Credential"):
        for kind in (*call.args[:1], *(each.value for each in call.keywords if each.arg == "kind")):
            if isinstance(kind, ast.Constant):
                kinds.add(kind.value)
            elif isinstance(kind, ast.Name):
                kinds.add(getattr(import_module(module.name), kind.id))
    assert kinds == table.CREDENTIAL_KINDS.keys()
    ended = {way.credential for way in table.ENDINGS.values()}
    assert set(filter(callable, table.CREDENTIAL_KINDS.values())) <= {*ended, *table.MAKERS}


def test_each_kind_of_revocation_has_a_row():
    assert set(KINDS) <= table.ENDINGS.keys()
    assert {None, *(reason.value for reason in ReasonFlags)} == table.CRL_REASONS.keys()
