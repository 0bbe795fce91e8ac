"""What people copy, and our own code, never leave a group's commits to the default mode."""

import re

import pytest

from tests.architecture.source import ROOT, modules

DESCRIBE_THE_DEFAULT = {"docs/reference/python-client.md", "docs/reference/python-api.md"}
PASS_THE_CALLERS_OPTIONS_ON = {"rivven_client.consumer", "rivven_client.resilient", "rivven_client.sync"}

CALL = re.compile(r"(?<!class )(?:\bConsumer|\.consumer|\bBatchReading)(?:\[[\w\[\], ]+\])?\(")
PLAIN_MODE = re.compile(r"""\bcommit(=|["']: )["'](on_next|manual)["']""")
GROUP = re.compile(r"\bgroup(=(?!None\b|\.\.\.)|,)")


def arguments_from(text, start):
    depth = 1
    for bracket in re.compile("[()]").finditer(text, start):
        depth += 1 if bracket[0] == "(" else -1
        if depth == 0:
            return text[start : bracket.start()]
    return text[start:]


def groups_in_the_default_mode(text):
    """Returns the arguments of such calls. It reads text, since docstrings have examples too."""
    calls = (arguments_from(text, call.end()) for call in CALL.finditer(text))
    return [each for each in calls if GROUP.search(each) and not PLAIN_MODE.search(each)]


def test_no_page_or_example_has_a_group_in_the_default_mode():
    pages = [*ROOT.glob("*.md"), *ROOT.glob("client/*.md"), *ROOT.glob("docs/**/*.md")]
    found = [
        (name, call)
        for path in (*pages, *ROOT.glob("examples/**/*.py"), *ROOT.glob("examples/**/*.md"))
        if (name := path.relative_to(ROOT).as_posix()) not in DESCRIBE_THE_DEFAULT
        for call in groups_in_the_default_mode(path.read_text(encoding="utf-8"))
    ]
    assert not found, 'add commit="on_next"'


def test_no_module_or_docstring_has_a_group_in_the_default_mode():
    found = [
        (module.path, call)
        for module in modules()
        if "onsumer" in module.text or "BatchReading" in module.text
        for call in groups_in_the_default_mode(module.text)
        if not (module.name in PASS_THE_CALLERS_OPTIONS_ON and "options" in call)
    ]
    assert not found, 'add commit="on_next"'


@pytest.mark.parametrize(
    ("text", "is_found"),
    [
        ('sync.Consumer("a", values=Model(Order),\n group="g")', True),
        ('client.consumer("a", group=name, commit="processed")', True),
        ('Consumer[str]("a", group="g"), Consumer("b", commit="manual")', True),
        ("BatchReading([topic], job.group, {}, None, None)", True),
        ('Consumer("a", values=Model(Order), group="g", commit="on_next")', False),
        ('Consumer("a")', False),
    ],
)
def test_search_tells_the_default_mode_from_the_others(text, is_found):
    assert bool(groups_in_the_default_mode(text)) == is_found
