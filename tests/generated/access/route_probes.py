"""A probe for each route of the Admin API, the registry, the console and records over HTTP.

Most routes of the Admin API take one right, which the manual's table names. That is checked before the input
is, so a change is aimed at something missing, with a body that no route takes. All other routes are listed
here, with a dry run or a request that changes nothing.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

from tests.generated.access.probes import Probe, also, on_cluster_or
from tests.generated.access.sessions import NAMESPACE, TENANT
from tests.generated.access.site import NAMES, erasure_order
from tests.shipped.records_http import media_type

_MANUAL = Path(__file__).parents[3] / "docs/reference/admin-api.md"
_ONE_RIGHT = re.compile(r"([a-z-]+) on (?:the (cluster)|([a-z-]+) (\S*)\{\w+\})")
_PARAMETERS = {"tenant": TENANT, "namespace": "prod", "node": "1", "version": "1", "subject": "{name}-value"}

_ADMINISTERS = "describe cluster & alter cluster"
_INVALID = {"unknown": 1}
_CHEAP_QUERIES = {"GET /v1/cluster/restart-check": "check=latest"}

_OPEN = {
    *("GET /console/api/me", "GET /registry", "POST /registry", "GET /registry/schemas/types"),
    *("GET /registry/config", "GET /registry/mode", "GET /console/api/new-topic/plan"),
    *("GET /registry/v1/metadata/id", "GET /registry/v1/metadata/version"),
    "GET /registry/associations/resources/{resource}",
    "GET /registry/associations/resources/{space}/{resource}",
}

TOPIC, OLD, GROUP, TXN = "topic:{name}", "topic:{name}-old", "group:{name}", "transactional-id:{name}"


def route(key, needs, /, body=None, *, query="", dry=False, shows="", hidden=False, where="", **parameters):
    """An allowed listing has the text `shows`. With `hidden`, a refusal may look like a missing thing."""
    method, template = key.split()
    path = re.sub(r"\{(\w+)\}", lambda found: (_PARAMETERS | parameters).get(found[1], "{name}"), template)
    path = ("/dry-run" if dry else "") + path + (f"?{query}" if query else "")

    def send(session, ids, _random):
        def filled(text):
            return re.sub(r"\{(\w+)\}", lambda found: str(ids[found[1]]), text)

        answer = session.ask(method, filled(path), json.loads(filled(json.dumps(body))))
        said = f"{answer.status} {answer.text[:400]}"
        assert answer.status not in (401, 405, 429, 500), f"{key}: {said}"
        assert answer.status != 404 or b"NO_SUCH_ROUTE" not in answer.text, f"{key}: {said}"
        if shows:
            return answer.status == 200 and filled(shows).encode() in answer.text, said
        return answer.status not in ((403, 404) if hidden else (403,)), said

    return Probe(key, needs, send, in_root=where != "tenant", in_tenant=where != "root")


def _rows():
    """Each route of the manual's table, with its cell `needs`."""
    return re.findall(r"^\| `([A-Z]+ /\S*)` \|.*\| (.+) \|.*\|$", _MANUAL.read_text(), re.MULTILINE)


def without_permission():
    free = ("nobody has to log in", "any user (tenants too)")
    return _OPEN | {key for key, needs in _rows() if needs in free}


def _of_the_manual():
    for key, cell in _rows():
        needs, for_tenants, operators = cell.partition(" (tenants too)")
        if not (found := _ONE_RIGHT.fullmatch(needs)):
            continue
        operation, cluster, kind, prefix = found.groups()
        reads = key.startswith("GET")
        name = "{name}" if reads else "{name}-missing"
        resource, where = cluster or f"{kind}:{prefix}{name}", ""
        if operators:
            operation, where = "alter", "root"
        elif for_tenants and "{tenant}" in key:
            resource, where = "tenant", "tenant"
        elif re.search("/v1/(users|revocations)", key):
            resource = "tenant"
        elif not for_tenants or "/audit/" in key:
            where = "root"
        parameters = {} if reads else dict.fromkeys(re.findall(r"\{(\w+)\}", key), name)
        if where == "tenant":
            parameters["tenant"] = TENANT
        body, query = None if reads else _INVALID, _CHEAP_QUERIES.get(key, "")
        yield route(key, f"{operation} {resource}", body, query=query, where=where, **parameters)


def _of_data():
    listed, restoring = '"{name}"', also(f"read {OLD}", on_cluster_or("create", OLD))
    yield route("GET /v1/topics", f"describe {TOPIC}", shows=listed)
    yield route("POST /v1/topics", on_cluster_or("create", OLD), {"name": "{name}-old"}, dry=True)
    yield route("PATCH /v1/topics/{topic}", f"alter {TOPIC}", {"partitions": 2}, dry=True)
    settings = {"settings": {"retention.ms": "7d"}}
    yield route("PATCH /v1/topics/{topic}", f"alter-configs {TOPIC}", settings, dry=True)
    yield route("DELETE /v1/topics/{topic}", on_cluster_or("delete", TOPIC), dry=True)
    yield route("GET /v1/deleted-topics", f"describe {OLD}", shows='"{name}-old"')
    for verb, needs in (("purge", on_cluster_or("delete", OLD)), ("restore", restoring)):
        yield route(f"POST /v1/deleted-topics/{{topic}}/{verb}", needs, dry=True, topic="{name}-old")
    yield route("GET /v1/groups", on_cluster_or("describe", GROUP), shows='"group":"{name}"')
    yield route("GET /v1/groups/{id}/held-letters/{topic}", f"read {GROUP} & read {TOPIC}")
    yield route("GET /v1/streams-groups", f"describe {GROUP}", shows='"{name}-streams"')
    yield route("GET /v1/transactions", f"describe {TXN}", query="all=true", shows=listed)
    deletion = {"prefix": "{name}", "dry_run": True}
    yield route("POST /v1/transaction-deletions", f"write {TXN}", deletion, shows='"deleted":1')


def _of_the_cluster():
    topics = ["__consumer_offsets", *(name + end for name in NAMES for end in ("", "-out"))]
    describing = " & ".join(["describe cluster", *(f"describe topic:{topic}" for topic in topics)])
    with_settings = f"{describing} & {describing.replace('describe', 'describe-configs')}"
    yield route("GET /v1/cluster/rebalance", describing, where="root")
    yield route("GET /v1/metadata", with_settings, where="root")
    of_no_topic = "describe cluster & describe-configs cluster"
    yield route("GET /v1/metadata/changes", of_no_topic, query="since=999999&wait=0", where="root")
    yield route("GET /v1/namespaces", _ADMINISTERS, where="root")
    yield route("GET /v1/audit/shares", _ADMINISTERS, where="root")
    yield route("GET /v1/node-urls", "describe cluster", where="root")
    for part in ("exposed-tokens", "keys", "lines", "name-digest"):
        query = "name=x" if part == "name-digest" else ""
        yield route(f"GET /v1/audit/{part}", "describe tenant & alter tenant", query=query, where="tenant")


def _of_rights():
    other = "principal=user:{name}"
    yield route("POST /v1/users/{name}/clear-refusals", "alter cluster", where="root")
    yield route("GET /v1/authz/denials", "describe cluster", query=other)
    yield route("GET /v1/authz/permissions", "describe cluster", query=other)
    yield route("GET /v1/authz/explain", "describe cluster", query=f"{other}&action=list&resource=cluster")
    seeing = "describe-tokens user:{name} | describe delegation-token:{name}"
    changing = "no-token & create-tokens user:{name}"
    yield route("GET /v1/tokens", seeing, query="limit=1000", shows="{token}", where="root")
    yield route("GET /v1/tokens/{id}", seeing, id="{token}", where="root")
    yield route("POST /v1/tokens", changing, {"name": "probe", "owner": "User:{name}"}, where="root")
    yield route("POST /v1/tokens/{id}/rotate", changing, id="{token}", dry=True, where="root")
    yield route("DELETE /v1/tokens/{id}", changing, id="{revoked}", where="root")
    policy = {"subject": "role:unused", "object": f"stream:{NAMESPACE}/unused", "action": "stream.subscribe"}
    grouping = {"user": "user:{name}", "role": "role:unused", "namespace": "prod"}
    # This path means the whole tenant, except for a token, which cannot leave its namespace.
    viewing = f"token & {_ADMINISTERS} | describe tenant & alter tenant"
    for part, body in (("policies", policy), ("groupings", grouping)):
        path = f"/v1/tenants/{{tenant}}/rbac/{part}"
        yield route(f"GET {path}", viewing, shows="role:erasers", where="tenant")
        yield route(f"POST {path}", "alter cluster", body, where="tenant")
        yield route(f"DELETE {path}", "alter cluster", body, dry=True, where="tenant")


def _of_erasures():
    seeing, order = f"describe {TOPIC} | erase {TOPIC}", {"id": "{order}", "hidden": True}
    new = erasure_order("0" * 32, "{name}", "{topic_id}")
    yield route("POST /v1/erasures", f"erase {TOPIC}", new, dry=True)
    yield route("GET /v1/erasures", seeing, shows="{order}")
    for part in ("", "/records", "/certificate"):
        yield route(f"GET /v1/erasures/{{id}}{part}", seeing, **order)
    cancelling = f"erase {TOPIC} | alter-configs {TOPIC} & describe {TOPIC}"
    yield route("POST /v1/erasures/{id}/cancel", cancelling, dry=True, **order)
    yield route(
        "POST /v1/erasures/{id}/tombstones", f"erase {TOPIC}", {"topics": new["topics"]}, dry=True, **order
    )


def _of_runners():
    source, transform = "transactional-id:connect.{name}", "group:transform.{name}"
    yield route("GET /v1/sources", on_cluster_or("describe", source), shows='"name":"{name}"')
    yield route("DELETE /v1/sources/{name}", on_cluster_or("write", source, "alter"), dry=True)
    yield route("POST /v1/sources/{name}/reports", f"write {source}", {"runner": "runner", "state": "ended"})
    managing = on_cluster_or("alter-configs", transform, "alter")
    yield route("GET /v1/transforms", on_cluster_or("describe", transform), shows='"name":"{name}"')
    yield route("PUT /v1/transforms/{name}", managing, {"module": "missing", "input": "a", "outputs": ["a"]})
    yield route("DELETE /v1/transforms/{name}", managing, dry=True)
    yield route("GET /v1/transforms/{name}/logs", also(f"read {TOPIC}", on_cluster_or("describe", transform)))


def _of_the_registry():
    reading, subject = f"describe {TOPIC}", "/subjects/{subject}"
    version = f"{subject}/versions/{{version}}"
    for listing in ("contexts", "schemas", "subjects"):
        yield route(f"GET /registry/{listing}", reading, shows="{name}")
    for part in ("", "/schema", "/subjects", "/versions"):
        yield route(f"GET /registry/schemas/ids/{{id}}{part}", reading, id="{schema}", hidden=True)
    for part in ("", "/ids"):
        yield route(f"GET /registry/schemas/guids/{{guid}}{part}", reading, guid="{guid}", hidden=True)
    for path in (f"{subject}/metadata", f"{subject}/versions"):
        yield route(f"GET /registry{path}", reading)
    for part in ("", "/schema", "/referencedby"):
        yield route(f"GET /registry{version}{part}", reading)
    for path in (subject, f"/compatibility{subject}/versions", f"/compatibility{version}"):
        yield route(f"POST /registry{path}", reading)
    yield route(f"POST /registry{subject}/versions", f"write {TOPIC}")
    for path in (subject, version):
        yield route(f"DELETE /registry{path}", f"delete {TOPIC}", subject="{name}-key")
    yield route("DELETE /registry/contexts/{context}", "alter-configs cluster", context=".missing")
    yield route("PUT /registry/schemas/max-id", "alter-configs cluster")
    for setting in ("config", "mode"):
        yield route(f"GET /registry/{setting}/{{subject}}", reading)
        for method in ("PUT", "DELETE"):
            yield route(f"{method} /registry/{setting}", "alter-configs cluster")
            yield route(f"{method} /registry/{setting}/{{subject}}", f"alter-configs {TOPIC}")


def _records(key, needs, query, body=None):
    """These requests are valid, so an allowed one must succeed."""
    method, path = key.split()

    def send(session, ids, _random):
        url = f"{path.format(topic=ids['name'])}?{query}"
        content_type = "text/plain" if isinstance(body, bytes) else media_type("text")
        answer = session.ask(method, url, body, {"Content-Type": content_type})
        said = f"{answer.status} {answer.text[:400]}"
        assert answer.status in (200, 403), f"{key}: {said}"
        return answer.status == 200, said

    return Probe(key, needs, send)


def _of_records():
    topic = "/rest/topics/{topic}"
    yield _records(f"POST {topic}", f"write {TOPIC}", "", {"records": [{"key": "k", "value": "v"}]})
    yield _records(f"POST {topic}/records", f"write {TOPIC}", "key=k", b"v")
    yield _records(f"GET {topic}/records", f"read {TOPIC}", "partition=0&offset=0&limit=1")
    # As for a consumer, finding the start is a ListOffsets.
    yield _records(f"GET {topic}/records", f"describe {TOPIC} & read {TOPIC}", "from=earliest&limit=1")


def _page(key, *given, **options):
    return route(key.replace(" ", " /console/api"), *given, where="root", **options)


def _of_the_consoles_topics():
    seeing, topic = f"describe {TOPIC}", "/topics/{topic}"
    for listing in ("topics", "partitions", "subjects"):
        yield _page(
            f"GET /{listing}", seeing, shows='"{name}-value"' if listing == "subjects" else '"{name}"'
        )
    yield _page(f"GET {topic}/rules", f"{seeing} & describe cluster")
    for part in ("", "/messages/plan"):
        yield _page(f"GET {topic}{part}", seeing)
    yield _page("POST /topics", on_cluster_or("create", TOPIC), {"name": "{name}", "partitions": 1})
    yield _page(f"PATCH {topic}", f"alter-configs {TOPIC}", {"name": "retention.ms", "value": "7d"})
    yield _page(f"GET {topic}/settings/plan", f"alter-configs {TOPIC}", query="name=retention.ms&value=1d")
    yield _page(f"GET {topic}/deletion/plan", on_cluster_or("delete", TOPIC))
    yield _page(f"PUT {topic}/partitions", f"alter {OLD}", {"partitions": 2}, topic="{name}-old")
    yield _page(f"DELETE {topic}", on_cluster_or("delete", OLD), topic="{name}-old")
    yield _page(f"POST {topic}/search", f"read {TOPIC}")
    yield _page(f"POST {topic}/search-as", f"read {TOPIC} & alter cluster", {"member": "user:admin"})
    yield _page(f"POST {topic}/messages", f"write {TOPIC}", _INVALID)
    yield _page(f"DELETE {topic}/messages", f"delete {TOPIC}", _INVALID)
    yield _page("GET /subject", seeing, query="name={name}-value")
    for part in ("version", "sample"):
        yield _page(f"GET /subject/{part}", seeing, query="name={name}-value&version=1")
    draft = {"name": "{name}-value", "type": "AVRO", "text": "no schema", "references": []}
    yield _page("POST /subject/check", seeing, draft)
    yield _page("POST /subject/versions", f"write {TOPIC}", draft)


def _of_the_consoles_other_pages():
    group = "group={name}"
    yield _page("GET /groups", on_cluster_or("describe", GROUP), shows='"{name}-streams"')
    yield _page("GET /group", f"describe {GROUP}", query=group)
    yield _page("GET /group/letters", f"describe {GROUP}", query=group)
    seeing = f"describe {GROUP} & describe {TOPIC}"
    yield _page("GET /group/plan", seeing, query=f"{group}&topic={{name}}&to=earliest")
    offsets = {"group": "{name}", "topic": "{name}", "offsets": {"0": 1}}
    yield _page("PUT /group/offsets", f"read {GROUP} & read {TOPIC}", offsets)
    yield _page("DELETE /group", f"delete {GROUP}", {"group": "{name}-missing"})
    letters = {"group": "{name}", "topic": "{name}", "source": "{name}-out"}
    redriving = f"read {TOPIC} & write {TOPIC} & read {TOPIC}-out & read {GROUP}"
    for part in ("", "/plan"):
        yield _page(f"POST /group/redrive{part}", redriving, letters)
    yield _page("GET /transactions", f"describe {TXN}", query="all=true", shows='"{name}"')
    yield _page("POST /transactions/abort", f"write {TXN}", {"id": "{name}"})
    acl = {"principal": "user:nobody", "resource": TOPIC, "action": "consume", "permission": "allow"}
    yield _page("POST /acls", "alter cluster", acl)
    rule = {"resource_type": 2, "resource_name": "{name}", "pattern_type": 3, "principal": "User:nobody"}
    yield _page(
        "DELETE /acls", "alter cluster", {"rule": rule | {"host": "*", "operation": 3, "permission": 3}}
    )
    quota = {"entity": {"user": "{name}"}, "values": {"producer_byte_rate": "2e12"}}
    yield _page("PATCH /quotas", "alter-configs cluster", quota)
    for page in ("quotas", "broker-settings"):
        yield _page(f"GET /{page}", "describe-configs cluster")
    for page in ("acls", "history", "disks", "sessions", "audit", "audit/verification", "expiries"):
        yield _page(f"GET /{page}", "describe cluster")
    yield _page("GET /principal", "describe cluster", query="principal=user:{name}")
    yield _page("DELETE /sessions/{id}", "alter cluster")
    yield _page("GET /token-owners", "create-tokens user:{name}", query="owners=User:{name}", shows="{name}")


def route_probes():
    listed = [
        *_of_data(),
        *_of_the_cluster(),
        *_of_rights(),
        *_of_erasures(),
        *_of_runners(),
        *_of_the_registry(),
        *_of_records(),
        *_of_the_consoles_topics(),
        *_of_the_consoles_other_pages(),
    ]
    keys = {probe.key for probe in listed}
    return listed + [probe for probe in _of_the_manual() if probe.key not in keys]
