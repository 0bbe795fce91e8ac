"""What users read has one word for each thing, the one that Kafka's users search for, and short sentences."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from tests.architecture.source import ROOT

INSTEAD = {
    r"synced\s+sets?": "in-sync replicas, or ISR",
    r"synced\s+(cop(y|ies)|replicas?|followers?)": "in-sync replica; synced means fsync",
    r"(three|two|\d+|live|its|own|more)\s+copies\s+of\s+(a|each|the)\s+(partition|topic)": "replicas",
    r"(three|number\s+of|fewer)\s+copies": "replicas",
    r"metadata\s+leader|leads\s+the\s+metadata": "controller",
    r"access\s+rules?": "ACL",
}
AVOIDED = re.compile("|".join(rf"(\b(?:{words})\b)" for words in INSTEAD), re.IGNORECASE)
SHOWN_WHOLE = ("README.md", "docs/**/*.md", "k8s/monitoring/*", "rivven/http/console/static/**/*.js")
GUIDES = (
    "docs/secure/*.md",
    "docs/start/*.md",
    "docs/use/*.md",
    "docs/operate/*.md",
    "docs/reference/*.md",
)
SENTENCE_WORDS_MAX = 35


def files(*patterns: str) -> list[Path]:
    assert all(any(ROOT.glob(pattern)) for pattern in patterns), f"one of {patterns} matches no file"
    return sorted(path for pattern in patterns for path in ROOT.glob(pattern))


def avoided(text: str) -> list[str]:
    return [
        f"{found!r}: write {instead}"
        for found in (match[0] for match in AVOIDED.finditer(text))
        for words, instead in INSTEAD.items()
        if re.fullmatch(words, found, re.IGNORECASE)
    ]


def messages(source: str) -> str:
    """The texts of a module that can reach a user: its strings, and the docstrings of decorated commands."""
    nodes = list(ast.walk(ast.parse(source)))
    helps = {node.body[0] for node in nodes if isinstance(node, ast.FunctionDef) and is_command(node)}
    comments = {node.value for node in nodes if isinstance(node, ast.Expr) and node not in helps}
    return "|".join(
        str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in comments
    )


def is_command(function: ast.FunctionDef) -> bool:
    return any(re.search(r"\.(command|group)\(", ast.unparse(each)) for each in function.decorator_list)


def long_sentences(page: str) -> list[str]:
    """A piece of code counts as one word. A cell of a table and an item of a list each end a sentence."""
    prose = re.sub(r"^ *```.*?^ *```$|(?<=\n\n)(    [^\n]*\n)+", "", page, flags=re.MULTILINE | re.DOTALL)
    prose = re.sub(r"\]\([^)]*\)", "", re.sub(r"`[^`]+`", "code", prose))
    sentences = re.split(r"[.?!][*)\"']*\s|\||\n\n|\n *(?:-|\d+\.) ", prose)
    return [" ".join(text.split()) for text in sentences if len(text.split()) > SENTENCE_WORDS_MAX]


def test_pages_and_the_console_use_kafkas_words() -> None:
    found = {path.name: avoided(path.read_text(encoding="utf-8")) for path in files(*SHOWN_WHOLE)}
    assert {name: words for name, words in found.items() if words} == {}


def test_messages_and_help_texts_use_kafkas_words() -> None:
    found = {}
    for path in files("rivven/**/*.py", "rivven_cli/*.py"):
        source = path.read_text(encoding="utf-8")
        if re.search("synced|copies|metadata lead|leads the|ccess rule", source):  # Parsing all takes long.
            found[path.name] = avoided(messages(source))
    assert {name: words for name, words in found.items() if words} == {}


@pytest.mark.parametrize("page", files(*GUIDES), ids=lambda page: page.relative_to(ROOT).as_posix())
def test_sentences_are_short(page: Path) -> None:
    assert long_sentences(page.read_text(encoding="utf-8")) == []


def test_the_checks_find_what_they_look_for() -> None:
    assert avoided("It leaves the synced\nset.") == ["'synced\\nset': write in-sync replicas, or ISR"]
    assert not avoided("The file is synced. Destroy the copies of the keyring.")
    source = '"""A comment."""\n@topic.command()\ndef alter():\n    """A help."""\n    fail("A message.")'
    assert messages(source) == "A help.|A message."
    words = "word " * SENTENCE_WORDS_MAX
    assert not long_sentences(f"{words}. {words}.\n\n```\n{words * 2}\n```\n")
    assert long_sentences(f"One\n{words}.")
