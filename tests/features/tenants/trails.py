"""A tenant's own audit trail as a test reads it."""

import json

from tests.shipped.waiting import until


def own_lines(tenant):
    """The lines of each node, without those that it has sent twice."""
    api, lines, offset = tenant.api(None), {}, 0
    while items := api.get("/v1/audit/lines", {"offset": offset})["items"]:
        for item in items:
            lines.setdefault(item["node"], {})[item["line"].encode()] = None
        offset = items[-1]["offset"] + 1
        if len(items) < 10:  # Each of these requests adds a line itself.
            break
    return {node: list(found) for node, found in lines.items()}


def own_events(tenant):
    return [json.loads(line) for lines in own_lines(tenant).values() for line in lines]


def own_event(tenant, **wanted):
    """The first event with these fields, once there is one."""

    def found():
        return next((event for event in own_events(tenant) if wanted.items() <= event.items()), None)

    return until(found, 60, lambda: f"{wanted} in {own_events(tenant)} {tenant.broker.tail()}")
