"""What users read has one word for each thing, the one that Kafka's users search for."""

from __future__ import annotations

import ast
import re
from pathlib import Path

from tests.architecture.source import ROOT, Module, select
from tests.architecture.wording import avoided

SHOWN_WHOLE = ("README.md", "docs/**/*.md", "k8s/monitoring/*", "rivven/http/console/static/**/*.js")


def files(*patterns: str) -> list[Path]:
    assert all(any(ROOT.glob(pattern)) for pattern in patterns), f"one of {patterns} matches no file"
    return sorted(path for pattern in patterns for path in ROOT.glob(pattern))


def messages(module: Module) -> str:
    """The texts of a module that can reach a user: its strings, and the docstrings of decorated commands."""
    helps = {node.body[0] for node in module.of(ast.FunctionDef) if is_command(node)}
    comments = {node.value for node in module.of(ast.Expr) if node not in helps}
    return "|".join(str(node.value) for node in module.of(ast.Constant) if node not in comments)


def is_command(function: ast.FunctionDef) -> bool:
    return any(re.search(r"\.(command|group)\(", ast.unparse(each)) for each in function.decorator_list)


def test_documentation_and_console_use_kafka_terminology() -> None:
    found = {path.name: avoided(path.read_text(encoding="utf-8")) for path in files(*SHOWN_WHOLE)}
    assert {name: words for name, words in found.items() if words} == {}


def test_error_messages_and_help_texts_use_kafka_terminology() -> None:
    found = {}
    for module in select("rivven", "rivven_cli").values():
        if any(
            words in module.text for words in ("synced", "copies", "metadata lead", "leads the", "ccess rule")
        ):
            found[module.path] = avoided(messages(module))
    assert {name: words for name, words in found.items() if words} == {}


def test_wording_checks_detect_their_sample_violations() -> None:
    assert avoided("It leaves the synced\nset.") == ["'synced\\nset': write in-sync replicas, or ISR"]
    assert not avoided("The file is synced. Destroy the copies of the keyring.")
    source = '"""A comment."""\n@topic.command()\ndef alter():\n    """A help."""\n    fail("A message.")'
    assert messages(Module("x", "x.py", source)) == "A help.|A message."
