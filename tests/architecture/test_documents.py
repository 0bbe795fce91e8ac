"""Documents point at what is there, and everything there is to read can be found from the README."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path

import pytest
import yaml

from tests.architecture.source import ROOT
from tools.site_links import anchors, book_of, for_site

CODE_REFERENCE = re.compile(
    r"`((?:rivven|rivven_cli|rivven_client|rivven_connect|rivven_keys|rivven_shared|tests|tools|benches|config|docs)/[\w./-]+)`"
)
COMMIT = re.compile(r"(?<![\w-])(?=[a-f]*\d)(?=\d*[a-f])(?:[0-9a-f]{8,12}|[0-9a-f]{40})(?![\w-])")
DOCS = ROOT / "docs"


def guides() -> list[Path]:
    folders = [list((DOCS / name).glob("*.md")) for name in ("start", "use", "operate", "secure")]
    assert all(folders)
    return [page for folder in folders for page in folder]


def pages() -> list[Path]:
    return sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")])


@pytest.mark.parametrize("page", pages(), ids=lambda page: page.relative_to(ROOT).as_posix())
def test_documentation_page_refers_only_to_things_that_exist(page: Path) -> None:
    text = page.read_text(encoding="utf-8")
    for target in re.findall(r"\]\(([^)#]+)(?:#[^)]*)?\)", text):
        if "://" not in target:
            assert (page.parent / target).exists(), f"{target} does not exist"
    for name in set(CODE_REFERENCE.findall(text)):
        assert (ROOT / name).exists() or (ROOT / f"{name}.py").exists(), f"{name} does not exist"
    for target, anchor in re.findall(r"\]\(([^)#:]*)#([^)]+)\)", text):
        assert anchor in anchors(page.parent / target if target else page), f"{target}#{anchor} is no heading"


def test_every_python_example_compiles_as_a_file() -> None:
    """A top-level `await` is a SyntaxError here, as it is for a reader who saves the example."""
    examples = [
        (page, textwrap.dedent(text))
        for page in pages()
        for text in re.findall(r"(?ms)^ *```python\n(.*?)^ *```", page.read_text(encoding="utf-8"))
    ]
    assert examples
    for page, text in examples:
        compile(text, str(page), "exec")


def test_every_documentation_page_is_reachable_by_links_from_the_readme() -> None:
    seen, waiting = set[Path](), [ROOT / "README.md"]
    while waiting:
        page = waiting.pop().resolve()
        if page in seen or not page.exists():
            continue
        seen.add(page)
        if page.is_dir():
            waiting.extend(page.glob("*.md"))
            continue
        links = re.findall(r"\]\(([^)#:]+)\)", page.read_text(encoding="utf-8"))
        waiting.extend(page.parent / link for link in links if link.endswith((".md", "/")))
    missing = [page.name for page in pages() if page.resolve() not in seen]
    assert not missing


def navigated(entry: object) -> list[str]:
    if isinstance(entry, str):
        return [entry]
    return [
        page for part in (entry.values() if isinstance(entry, dict) else entry) for page in navigated(part)
    ]


def pages_of(book: str) -> list[Path]:
    return [page for page in DOCS.rglob("*.md") if book_of(page, DOCS) == book]


@pytest.mark.parametrize(
    ("book", "settings"), [("manual", "mkdocs.yml"), ("contributors", "mkdocs-contributors.yml")]
)
def test_navigation_of_each_docs_book_lists_its_pages_once(book: str, settings: str) -> None:
    listed = navigated(yaml.safe_load((ROOT / settings).read_text(encoding="utf-8"))["nav"])
    written = [page.relative_to(DOCS).as_posix() for page in pages_of(book)]
    assert sorted(listed) == sorted(written), f"`nav` in {settings} needs one line for each page"


@pytest.mark.parametrize(("book", "name"), [("manual", "index.md"), ("contributors", "internals/index.md")])
def test_index_of_each_docs_book_links_all_its_pages(book: str, name: str) -> None:
    """A link to a folder counts for all its pages, which only the ADRs use."""
    index = DOCS / name
    links = re.findall(r"\]\(([^)#]+)", index.read_text(encoding="utf-8"))
    linked = {(index.parent / link).resolve() for link in links}
    missing = [page for page in pages_of(book) if linked.isdisjoint({page.resolve(), page.parent.resolve()})]
    assert missing == [index]


def test_user_documentation_has_no_git_commit_hashes_outside_the_upgrade_page() -> None:
    """Only the pages about upgrades and stored formats tell of earlier versions."""
    found = {}
    for page in {*guides(), *DOCS.glob("reference/*.md")} - {DOCS / "operate/upgrade.md"}:
        prose = re.sub(r"(?ms)^ *```.*?^ *```$", "", page.read_text(encoding="utf-8"))
        if commits := COMMIT.findall(prose):
            found[page.relative_to(DOCS).as_posix()] = commits
    assert not found
    assert COMMIT.findall((DOCS / "operate/upgrade.md").read_text(encoding="utf-8")), "the control"


@pytest.mark.parametrize(
    ("written", "shown"),
    [
        ("the [unit](../../deploy/rivven.service)", "the unit (`deploy/rivven.service`)"),
        ("[RESULTS.md](../../benches/RESULTS.md#method)", "`benches/RESULTS.md`"),
        ("[decisions](../adr/)", '<a href="../../contributors/adr/0001-dependencies.html">decisions</a>'),
        ("[map](../DESIGN.md)", '<a href="../../contributors/DESIGN.html">map</a>'),
        ("[levels](../operate/cluster.md#upgrade)", "[levels](../operate/cluster.md#upgrade)"),
        ("[left to the strict build](../../gone.md)", "[left to the strict build](../../gone.md)"),
    ],
)
def test_manual_site_rewrites_links_to_repository_files_outside_the_docs(written: str, shown: str) -> None:
    docs = (ROOT / "docs").resolve()
    assert for_site(written, docs / "start/install.md", docs) == shown


def test_link_into_the_other_docs_book_is_refused_if_its_anchor_is_no_heading() -> None:
    docs = DOCS.resolve()
    page = docs / "DESIGN.md"
    shown = for_site("[pauses](operate/speed.md#pauses)", page, docs)
    assert shown == '<a href="../manual/operate/speed.html#pauses">pauses</a>'
    with pytest.raises(ValueError, match="#gone, which is no heading"):
        for_site("[pauses](operate/speed.md#gone)", page, docs)
