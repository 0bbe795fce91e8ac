"""The page of the Python API has what a program can import. Its generator only reads the source."""

import ast
import importlib
import inspect
import re

import pytest

from tests.architecture.source import ROOT
from tools.pages.python_api import MODULES, is_awaited_copy, public_members
from tools.pages.sdk_source import Function, exports

PAGE = ROOT / "docs/reference/python-api.md"
FOR_THE_TYPE_CHECKER = {"rivven_client/jobs/redrive.py"}
"""Modules whose `__all__` only passes names on within the SDK."""


def sections():
    _, *parts = re.split(r"(?m)^### (.+)$", PAGE.read_text(encoding="utf-8"))
    return dict(zip(parts[::2], parts[1::2], strict=True))


def listed_members(title, page):
    """Also those of the classes that the section refers to for further members."""
    text = page[title]
    found = set(re.findall(r"(?m)^- `(?:classmethod |async )?(?:with )?(\w+)", text))
    for other in re.findall(r"It (?:extends|has the calls of) \[`([\w.]+)`", text):
        found |= listed_members(other, page)
    lacking = "".join(re.findall(r"as coroutines, but not (.*)", text))
    return found - set(re.findall(r"\w+", lacking))


def members_at_run_time(kind):
    own = [each for each in kind.__mro__ if each.__module__.startswith("rivven_client")]
    return {name for each in own for name in vars(each) if not name.startswith("_")}


# Django needs a newer Python than the tests do.
@pytest.mark.parametrize("module_name", [name for name in MODULES if name != "rivven_client.django"])
def test_python_api_page_has_every_name_that_a_program_can_import(module_name):
    if module_name == "rivven_client.taskiq":
        pytest.importorskip("taskiq", reason="taskiq is not installed")
    module, page = importlib.import_module(module_name), sections()
    for name in module.__all__:
        title = f"{module_name}.{name}".removeprefix("rivven_client.")
        exported = getattr(module, name)
        if title not in page:
            assert exported is getattr(importlib.import_module("rivven_client"), name, None), title
        elif inspect.isclass(exported):
            assert members_at_run_time(exported) - listed_members(title, page) == set(), title


def test_python_api_page_has_the_methods_that_a_blocking_client_takes_from_its_parts():
    page = sections()
    assert listed_members("Consumer", page) == listed_members("sync.Consumer", page)
    assert listed_members("ResilientClient", page) == listed_members("sync.ResilientClient", page)


def test_python_api_page_covers_every_module_that_exports_names():
    exporting = {
        file.relative_to(ROOT).as_posix()
        for file in (ROOT / "rivven_client").rglob("*.py")
        if re.search(r"(?m)^__all__ =", file.read_text(encoding="utf-8"))
    }
    modules = {
        path.removesuffix(".py").removesuffix("/__init__") for path in exporting - FOR_THE_TYPE_CHECKER
    }
    assert {path.replace("/", ".") for path in modules} == set(MODULES), "see tools/pages/python_api.py"


def test_every_exported_name_and_public_method_of_the_sdk_has_a_docstring():
    bare = []
    for module in MODULES:
        for name, exported in exports(module).items():
            if not exported.docstring:
                bare.append(f"{module}.{name}")
            for member in public_members(exported).values():
                if isinstance(member.node, Function) and not member.docstring:
                    bare.append(f"{module}.{name}.{member.name}")
    assert bare == []


def test_each_call_of_the_asyncio_admin_has_the_name_of_the_blocking_call_that_documents_it():
    admin = exports("rivven_client")["Admin"]
    copies = [member for member in public_members(admin).values() if is_awaited_copy(member)]
    assert copies
    for member in copies:
        assert ast.unparse(member.node).endswith(f".{member.name})")
