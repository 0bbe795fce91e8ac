"""The commands and routes that are not in the table of changes, each under its reason.

A route needs no line here if its method is GET, or if `route_cases.OPERATORS` has it: such a route is about
the whole cluster, and the test of isolation sees it refuse every tenant.
"""

ONLY_READ = {
    "": "export query top whoami",
    "topic": "describe exports imports list",
    "group": "describe list",
    "schema": "check contexts describe diff list versions",
    "debug": "bundle",
    "debug log-level": "list",
    "rules": "history list scan test",
    "cache": "get list",
    "transaction": "describe list",
    "transform": "describe list logs",
    "wasm": "key list vendors",
    "source": "list",
    "user": "describe list",
    "auth token": "list",
    "session": "list",
    "revocation": "list",
    "role": "describe list",
    "acl": "list",
    "authz": "denials describe explain replay who-can",
    "policy": "check list",
    "tenant": "describe list usage",
    "tenant issuer": "list",
    "namespace": "describe list",
    "rbac": "list",
    "quota": "list",
    "cluster": "check-restart check-secret describe status",
    "bridge": "consents describe export list",
    "remote": "status verify",
    "keys": "certificate certificates export-public-key list",
    "erase": "certificate describe export-public-key list",
    "audit": "download export report search tail verify",
}

ONLY_LOCAL_FILES = {
    "": "completion server setup version",
    "server": "health init reload reset-password",
    "profile": "create delete list refresh use",
    "config": "check defaults describe sample unit",
    "log": "dump repair verify",
    "remote": "import-folder init-folder",
    "transform": "test",
    "wasm": "keygen sign",
    "auth": "hash-password try-login",
    "authz": "test",
    "policy": "schema",
    "cluster": "dev join prepare-secret recover restore secret",
    "tls": "crl expiry init-ca inspect issue principal-test renew verify-config",
    "keys": "init verify-certificate",
    "erase": "verify",
}

OF_THE_WHOLE_CLUSTER = {
    "": "demo",
    "debug log-level": "alter reset",
    "auth": "clear-refusals",
    "user": "demote",
    "tenant": "erase",
    "cluster": "admit alter drain elect rebalance remove replace rotate-shared shrink trust-clock upgrade",
    "bridge": "alter create delete pause promote resume",
    "keys": "move passphrase reencrypt rewrap rotate shred start-over",
    "audit": "save",
}
"""These are the operator's, and are refused in a tenant."""

REASONS = {
    "doctor": "It deletes the topic that it makes.",
    **{
        f"bench {what}": "It writes for seconds, into a topic of its own."
        for what in ("connections", "fetch", "latency", "produce")
    },
    "connect": "It runs until it is stopped, with the credentials and routes of transforms and sources.",
    "schema import": "It needs a second registry.",
    "tenant initialize": "Its only credential is an invitation, which names the tenant.",
    "erase tombstones": "It needs an order whose wait is over, and all orders wait here.",
    "erase reapply": "It needs a restore after a complete order.",
    "POST /v1/tenants/{tenant}/initialize": "Its only credential is an invitation, which names the tenant.",
    "POST /v1/erasures/{id}/tombstones": "It needs an order whose wait is over, and all orders wait here.",
    "POST /v1/users/{name}/password/compare": "It only reads.",
    "POST /v1/rules/test": "It only reads.",
    "POST /v1/transform-assignments": "It stores nothing.",
    "POST /v1/transforms/{name}/logs": "It stores nothing: a node keeps the last lines in memory.",
    "POST /v1/tenants/{tenant}/token/exchange": "It signs a token, and stores nothing.",
    "POST /v1/tenants/{tenant}/token": "It signs a token, and stores nothing.",
}
"""Those with a reason of their own."""


def left_out():
    """Every command and route of this module. One that is listed twice appears twice."""
    lists = (ONLY_READ, ONLY_LOCAL_FILES, OF_THE_WHOLE_CLUSTER)
    groups = [(group, verbs.split()) for listed in lists for group, verbs in listed.items()]
    return [*(f"{group} {verb}".strip() for group, verbs in groups for verb in verbs), *REASONS]
