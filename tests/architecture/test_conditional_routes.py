"""From the list of routes: whatever replaces a resource takes `If-Match`, so a new route cannot forget it."""

import re
from functools import cache
from unittest.mock import MagicMock

from rivven.app.routes import all_console_routes, all_routes
from rivven.http.admin.conditional_requests import RESOURCES, OneResource
from rivven.http.admin.openapi_route import OpenApiDocument

ONLY_WHAT_IT_NAMES = "it sets only the settings that it names"
NOT_READ_FIRST = "what it writes does not come from what is there"

UNCONDITIONAL = {
    "PUT /v1/caches/{cache}/{key}": "it appends a record to a topic",
    "PUT /v1/groups/{id}/held-letters/{topic}": "it commits an offset",
    "PUT /v1/groups/{id}/start-offsets": NOT_READ_FIRST,
    "PUT /v1/users/{name}/password": NOT_READ_FIRST,
    "PATCH /v1/users/{name}": "it adds and removes only the groups that it names",
    "PATCH /v1/cluster/settings": ONLY_WHAT_IT_NAMES,
    "PATCH /v1/topics/{topic}": ONLY_WHAT_IT_NAMES,
    "PATCH /v1/debug/nodes/{node}/log-levels": ONLY_WHAT_IT_NAMES,
    # The console's own routes
    "PATCH /quotas": ONLY_WHAT_IT_NAMES,
    "PATCH /topics/{topic}": ONLY_WHAT_IT_NAMES,
    "PUT /topics/{topic}/partitions": "the number can only grow",
    "PUT /group/offsets": NOT_READ_FIRST,
}
"""The routes that look as if they replaced a resource, each with why it cannot undo another's change."""


@cache
def routes():
    services = MagicMock()
    rows = all_routes(services, services, OpenApiDocument())
    return {(row.method, row.path): row for row in (*rows, *all_console_routes(rows, services, services, 1))}


def may_replace(row):
    says_so = row.method == "POST" and re.search(r"\breplace", row.summary, re.IGNORECASE)
    return row.method in ("PUT", "PATCH") or says_so


def test_each_route_that_replaces_a_resource_takes_preconditions():
    without = {" ".join(key) for key, row in routes().items() if may_replace(row) and key not in RESOURCES}
    assert without == UNCONDITIONAL.keys(), "add a new route to RESOURCES, or with its reason to this list"


def test_each_row_of_the_table_of_resources_is_a_route():
    assert RESOURCES.keys() <= routes().keys()


def test_each_resource_that_takes_preconditions_has_a_route_that_gives_its_tag():
    read = {each.kind for (method, _), each in RESOURCES.items() if method == "GET"}
    changed = [each for (method, _), each in RESOURCES.items() if method != "GET"]
    assert all(isinstance(each, OneResource) for each in changed)
    assert {each.kind for each in changed} == read
