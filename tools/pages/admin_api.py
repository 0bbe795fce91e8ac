"""docs/reference/admin-api.md, made from the Admin API's own OpenAPI document. Pure text.

`python tools/write_admin_docs.py` starts a broker, asks it for the document and writes the page; a test
compares the two, so a route that is not on the page fails it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

_HEAD = """\
# The Admin API

This page is made from the document that a running broker serves at `/openapi.json`: `python
tools/write_admin_docs.py` writes it, a test checks that it is up to date.

The Admin API manages [topics](../use/topics.md#over-https), tokens, users, roles, policies, sessions,
revocations, quotas, the audit trail and keys over HTTPS. The `rivven` command uses it, and so can your
programs. It is served by `rivven server --dev` (127.0.0.1:9094), and if the configuration has an `admin`
section. In development, `data/dev/admin.properties` has its address.

```sh
curl --cacert data/dev/ca.crt --user admin https://localhost:9094/v1/whoami
```

## Authentication

| credential | how to send it |
|---|---|
| user and password | `Authorization: Basic ...`; an API token may replace the password |
| API token, or a JWT of a configured identity provider | `Authorization: Bearer ...` |
| client certificate | with `admin.tls.client_auth`, mapped to a principal as on a listener |

A header takes precedence over a certificate. Passwords and tokens are accepted only over TLS. The listener
without TLS that `insecure: true` allows accepts none, and treats every caller as `User:ANONYMOUS`. Every
request is authenticated by itself: the cookie of the [console](../operate/console.md) is not accepted here.
Every authentication failure gets the same 401, delayed by the back-off of the client's address.

Requests are authorized by the same ACLs, roles and policies as Kafka requests. The table of routes lists
the required permission, which is checked before the body is read.
In policies and in the audit trail, the listener's name is `admin`.
Every change is recorded in the audit trail before and after it is made.
If it cannot be recorded, it is refused with 503.

## Requests and responses

- JSON in UTF-8; `Content-Type: application/json` on everything but GET; unknown
  fields and query parameters are refused. Below `/v1/tenants/`, a request without a body needs no type
  if it is a DELETE or has a Bearer token.
- `Host` must be a name of the Admin API (`admin.names`, the host of `admin.bind`, the advertised hosts
  of listeners), else 421; probes may use any. An `Origin` of another site is refused. There is no CORS.
- Errors are problem documents (RFC 9457, `application/problem+json`) with `title`, `status`, `detail`,
  a stable [`code`](#error-codes), and where applicable `facts`, `error` (Kafka's name) and `fields`.
  In a body or query of more than 4 KiB, `fields` names only the first wrong item of each list or map.
- Lists take `?limit=` (100 by default) and `?after=`, the `next` of the page before; `next` is null
  at the end.
- Names in paths are percent-encoded, also `/` as `%2F`.
- [Limits](limits.md) lists the limits on requests and connections. At the connection limit,
  a new connection replaces the oldest one that has not authenticated.
- An ambiguous request closes the connection: one with both a length and chunks, two lengths
  or two hosts.

`/livez`, `/healthz`, `/readyz` and `/syncedz` need no authentication; `/metrics` needs a permission here.
The listener of the `metrics` section is separate. It has no authentication, and therefore listens only on
a loopback address.

A route that "has a dry run" is also served with `/dry-run` before its path, as in
`DELETE /dry-run/v1/tenants/acme`. The broker then changes nothing, and answers with 204 or with the refusal.
Other routes, and older nodes, answer with 404.

## Conditional requests

A program that reads a resource and writes it back can undo what somebody else has changed in between. To
prevent that, send the `ETag` of the read as `If-Match` with the change. If the resource has changed since,
the answer is 412 with the code `PRECONDITION_FAILED`, and nothing is changed. Read it again, and repeat.

Roles, quotas, the data rules, tenants, namespaces, identity providers, bridges and transforms have ETags.
The table of routes marks each route that "gives ETags" or "takes If-Match".

| header of a change | the change is made only if |
|---|---|
| `If-Match: "TAG"` | the resource still has this ETag, or one of a list of them |
| `If-Match: *` | the resource exists |
| `If-None-Match: *` | the resource does not exist |

- The GET of one resource has the header `ETag`. A list has `etags` beside its `items`, by each item's `name`,
  `key` or `issuer`. The response to a change has no ETag.
- An ETag covers the stored settings, and is the same on every node. It does not cover usage, state, lag or a
  role's members, so it is of no use to a cache, and a GET ignores both headers.
- Built-in roles, those of the roles file, and a tenant's roles as a namespace sees them have no ETag.
- Send the ETag with its double quotes. If a proxy has put `W/` before it, take that off.
- Any other change refuses both headers with 400. Those of topics and users set only what they name.
- In a cluster, the controller compares in one step with the change. Of two changes from the same state, only
  one is made, whichever nodes they reach. Below [cluster level](cluster-levels.md) 11, the receiving node
  compares instead. It misses a change that is made at the same moment, and says so in `Rivven-Warning`.

## Error codes

Programs should check a problem's `code`. Its `detail` is for people, and may be reworded in any release.

| `code` | status | meaning | `facts` |
|---|---|---|---|
| `NO_SUCH_ROUTE` | 404 | the node has no such path, perhaps because it is older | |
| `METHOD_NOT_ALLOWED` | 405 | the path exists, but not with this method | |
| `INVALID_FIELDS` | 422 | see `fields`, each with the `code` `UNKNOWN_FIELD` or `INVALID_VALUE` | |
| `RIGHT_MISSING` | 403 | the caller lacks a permission that the error may name | `operation`, `resource` |
| `ERASURE_NOT_ALLOWED` | 422 | the topic lacks `erasure.enable=true` | `topic` |
| `KAFKA_REALM_NEEDED` | 428 | the header `Rivven-Kafka-Realm` must [name a realm](#in-a-tenant) | |
| `REALMS_DIFFER` | 422 | the request would act elsewhere than that header says | `kafka`, `request` |
| `NO_BUCKET` | 404 | the node has no `storage.remote` | |
| `NETWORK_NOT_ALLOWED` | 403 | the client of a proxy is outside the allowed networks | |
| `WRONG_NODE` | 421 | the header `Rivven-Node` names another node | |
| `PRECONDITION_FAILED` | 412 | `If-Match` or `If-None-Match` [does not hold](#conditional-requests) | |

Any other problem has a general code: the same as its `error`, such as `TOPIC_ALREADY_EXISTS`, or else its
status, such as `HTTP_403`. A later release may give such a problem a code of its own, and keeps its `status`
and `error`.

## In a tenant

Routes that are marked "tenants too" serve [a tenant's principals](../secure/tenant-rights.md).
All others answer them with 403.

- The plain path means the tenant or namespace that the caller authenticated in.
- `/v1/tenants/{tenant}` or `/v1/tenants/{tenant}/namespaces/{namespace}` in the place of `/v1` names one.
  The OpenAPI document lists these paths as `x-rivven-other-paths`.
- A tenant means the tenant itself. For what only namespaces have, it means its namespace `default`.
- "The cluster" is then that tenant or namespace. For users, tokens and revocations it is always the tenant.
- Every route under `/v1/audit` needs Alter on the whole tenant, which `tenant.manage` includes.
- The root may use a tenant's path only where the table says what the operator needs.

A client that also speaks Kafka's protocol can have the node compare the two logins. The header
`Rivven-Kafka-Realm` says where the Kafka login acts. It is ignored if the path names where the request acts.

| value | the answer |
|---|---|
| `root`, or `acme/prod` | 422 unless the request acts there, or in that namespace's tenant |
| `same-login` | 428 if a listener could lead this credential into another namespace |
| `unknown` | 428, unless the cluster has never had a tenant |

After 428, [ask a broker](interop.md) for the `realm` of `rivven:admin`, and repeat the request with it.

## In a cluster

- A node without a quorum answers from the metadata that it has. A change waits for an election,
  and then gets 503 with the error `NOT_CONTROLLER`: nothing was changed, so try another node.
  After `REQUEST_TIMED_OUT` the change may have been made.
- With the header `Rivven-Quorum: required`, such a node gives that 503 at once, also for a GET.
- A node answers with `Connection: close` while more than half of its
  connections, or of your address's, are in use; for a tenant, from a quarter on.
  Idle clients then lock nobody out.
- Removing or replacing a node answers with the header `Rivven-Warning` if its audit trail
  [is not saved](../secure/audit.md#save-a-nodes-trail), also in a dry run.
- With the header `Rivven-Node: 2`, any other node of a cluster answers 421 and does nothing.
- Under `cluster.isolated: stop` it gives that 503 for all but the probes, `/metrics`, `GET /v1/cluster`
  and the routes of `/v1/metadata`.
- The response to a [revocation](../secure/security.md#in-a-cluster) names the nodes that have not
  received it: in the header `Rivven-Unheard-Nodes: 1, 3`, and as `unheard_nodes` if it has a body.
  Both are omitted when all nodes have received it.

## Routes

| route | what | needs | audited as |
|---|---|---|---|
"""

_REMARKS = {
    "x-rivven-dry-run": "has a dry run",
    "x-rivven-etag": "gives ETags",
    "x-rivven-if-match": "takes If-Match",
}


def admin_page(document: Mapping[str, Any]) -> str:
    """The page for an OpenAPI document of the Admin API."""
    return _HEAD + "".join(f"{row}\n" for row in _rows(document["paths"]))


def _rows(paths: Mapping[str, Mapping[str, Mapping[str, Any]]]) -> Iterator[str]:
    for path in sorted(paths):
        for method, operation in paths[path].items():
            audited = operation.get("x-rivven-audited")
            shown = f"`{audited}`" if audited else ""
            needs = operation["x-rivven-permission"]
            if operation["x-rivven-tenants"]:
                needs += " (tenants too)"
            if "x-rivven-operator" in operation:
                needs += f"; the operator: {operation['x-rivven-operator']}"
            remarks = [remark for key, remark in _REMARKS.items() if key in operation]
            what = operation["summary"] + (f" ({', '.join(remarks)})" if remarks else "")
            yield f"| `{method.upper()} {path}` | {what} | {needs} | {shown} |"
