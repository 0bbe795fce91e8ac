"""A hook of MkDocs for links that work in the repository, but have no target in the book that is built.

docs/ holds two books, which `make docs` builds side by side: the manual, and the book for contributors.

- A link to a file outside docs/ becomes text that names the file.
- A link to a folder of pages leads to its first page.
- A link to a page of the other book leads into that book's site. MkDocs does not check such a link, so this
  hook checks its anchor.
- A link to something that does not exist is left alone, so that the strict build fails.
"""

from __future__ import annotations

import posixpath
import re
from pathlib import Path
from typing import Any

LINK = re.compile(r"(?<!!)\[(?P<text>[^\[\]]+)\]\((?P<target>[^)#:]+)(?P<anchor>#[^)]*)?\)")
FOR_CONTRIBUTORS = ("DESIGN.md", "internals", "adr")
"""What the book for contributors has of docs/. The manual has the rest."""


def book_of(page: Path, docs: Path) -> str:
    """The book that has this page, by the name of its site's folder in build/."""
    return "contributors" if page.relative_to(docs).parts[0] in FOR_CONTRIBUTORS else "manual"


def anchors(page: Path) -> set[str]:
    """The anchors of a page, without `#`: those of its headings, and those that moved sections have left."""
    text = page.read_text(encoding="utf-8")
    headings = re.findall(r"^#+ (.+)$", text, re.MULTILINE)
    of_headings = {re.sub(r"[^\w -]", "", title).strip().lower().replace(" ", "-") for title in headings}
    return of_headings | set(re.findall(r'<a id="([^"]+)">', text))


def for_site(markdown: str, page: Path, docs: Path) -> str:
    """The text of `page`, which lies below `docs`, with links that the site can follow."""
    return LINK.sub(lambda link: _rewritten(link, page, docs), markdown)


def _rewritten(link: re.Match[str], page: Path, docs: Path) -> str:
    text = link["text"]
    anchor = link["anchor"] or ""
    target = (page.parent / link["target"]).resolve()
    if not target.exists():
        return link[0]
    if not target.is_relative_to(docs):
        name = target.relative_to(docs.parent).as_posix()
        if name.endswith(text.strip("`/")):
            return f"`{name}`"
        return f"{text} (`{name}`)"
    if target.is_dir():
        target = min(target.glob("*.md"))
    if book_of(target, docs) == book_of(page, docs):
        return f"[{text}]({posixpath.relpath(target, page.parent)}{anchor})"
    if anchor and anchor.removeprefix("#") not in anchors(target):
        raise ValueError(f"{page.relative_to(docs)} links to {link['target']}{anchor}, which is no heading")
    address = posixpath.relpath(_built(target, docs), _built(page, docs).parent)
    return f'<a href="{address}{anchor}">{text}</a>'


def _built(page: Path, docs: Path) -> Path:
    """Where the page's HTML lies below build/."""
    return Path(book_of(page, docs), page.relative_to(docs)).with_suffix(".html")


def on_page_markdown(markdown: str, *, page: Any, config: Any, **_: object) -> str:
    return for_site(markdown, Path(page.file.abs_src_path).resolve(), Path(config.docs_dir).resolve())
