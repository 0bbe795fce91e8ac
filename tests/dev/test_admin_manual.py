"""The page about the Admin API against what the development server serves, and the commands that use it."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from rivven_shared import admin_answers
from tests.conformance.web import Web
from tests.dev.stranger import Stranger
from tests.golden.released.interface import RELEASED_ANSWERS
from tests.shipped.connection import Account
from tools.pages.admin_answers import answers_module
from tools.pages.admin_api import admin_page

pytestmark = pytest.mark.slow

DOCS = Path(__file__).parents[2] / "docs"


def web_of(stranger: Stranger) -> Web:
    settings = stranger.broker.client_settings()
    account = Account(settings["sasl.username"], settings["sasl.password"])
    lines = (stranger.broker.profile.with_name("admin.properties")).read_text().splitlines()
    [url] = [line.removeprefix("admin.url=") for line in lines]
    return Web(url, Path(settings["ssl.ca.location"])).as_user(account)


def test_admin_api_page_documents_every_route(stranger: Stranger) -> None:
    document = web_of(stranger).get("/openapi.json").json
    page = admin_page(document)
    assert page.count("| `GET /") > 10
    assert (DOCS / "reference/admin-api.md").read_text(encoding="utf-8") == page, (
        "run `python tools/write_admin_docs.py`"
    )


def test_generated_types_of_answers_are_up_to_date(stranger: Stranger) -> None:
    made = answers_module(web_of(stranger).get("/openapi.json").json, RELEASED_ANSWERS)
    stored = Path(admin_answers.__file__).read_text(encoding="utf-8")
    assert stored == made, "run `python tools/write_admin_docs.py`"


def test_dev_profile_lets_the_cli_find_the_admin_api_without_options(stranger: Stranger) -> None:
    """No option is given: the command finds address, authority and password by itself."""
    assert isinstance(json.loads(stranger.types("rivven auth token list -o json")), list)


def test_admin_url_option_sets_the_admin_api_address(stranger: Stranger) -> None:
    url = web_of(stranger).url
    stranger.types(f"rivven --admin-url {url} auth token list")
