"""Every call of the Admin API that the SDK or the command makes. It is no part of the SDK's public names.

A row gives the method, the types of the arguments, and the route: `rest.get_role(api, "readers")`.
docs/reference/admin-api.md describes bodies and answers. `RegistryApi` has the calls of the schema registry.
Commands import this module as they start, so it imports no HTTP client.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Generic, TypeVarTuple
from urllib.parse import quote

if TYPE_CHECKING:
    from rivven_client.admin.http import AdminApi, Query

Given = TypeVarTuple("Given")


class RestCall(Generic[*Given]):
    """One route of the Admin API, callable as a function. Every call raises ClientFailed.

    The arguments are escaped, and fill the route's braces in order. With `realm`, the call acts in that
    tenant or TENANT/NAMESPACE, instead of the profile's.
    """

    method = "GET"

    def __init__(self, route: str) -> None:
        self.route = route

    def _path(self, given: Sequence[object], realm: str = "") -> str:
        route, names = self.route, iter(given)
        if realm:
            tenant, _, namespace = realm.partition("/")
            inside = "/namespaces/{namespace}" if namespace else ""
            route = "/v1/tenants/{tenant}" + inside + route.removeprefix("/v1")
            names = iter((tenant, namespace, *given) if namespace else (tenant, *given))
        parts = route.split("/")
        return "/".join(quote(str(next(names)), safe="") if part.startswith("{") else part for part in parts)


class Get(RestCall[*Given]):
    def __call__(self, api: AdminApi, *given: *Given, query: Query | None = None, realm: str = "") -> Any:
        path = self._path(given, realm)
        return api.get(path) if query is None else api.get(path, query)


class GetAll(RestCall[*Given]):
    """An Admin API route that lists resources. Calling it yields every item, fetching page after page."""

    def __call__(
        self,
        api: AdminApi,
        *given: *Given,
        query: Mapping[str, str | int] | None = None,
        realm: str = "",
        etags: dict[str, str] | None = None,
    ) -> Iterator[Any]:
        return api.listing(self._path(given, realm), query, etags)

    def first_page(self, api: AdminApi, *given: *Given) -> Any:
        return api.get(self._path(given))


class GetBytes(RestCall[*Given]):
    def __call__(self, api: AdminApi, *given: *Given, query: Query | None = None) -> bytes | None:
        return api.get_bytes(self._path(given), query)


class Post(RestCall[*Given]):
    method = "POST"

    def __call__(
        self, api: AdminApi, *given: *Given, body: Mapping[str, Any] | bytes | None = None, realm: str = ""
    ) -> Any:
        return api.post(self._path(given, realm), body)


class PostMembers(RestCall[*Given]):
    """A POST route whose JSON body has fixed member names. The call's last arguments are their values."""

    method = "POST"

    def __init__(self, route: str, *members: str) -> None:
        super().__init__(route)
        self.members = members

    def __call__(self, api: AdminApi, *given: *Given, realm: str = "") -> Any:
        values: Sequence[object] = given
        body = dict(zip(self.members, values[self.route.count("{") :], strict=True))
        return api.post(self._path(given, realm), body)


class Put(RestCall[*Given]):
    method = "PUT"

    def __call__(self, api: AdminApi, *given: *Given, body: Mapping[str, Any], realm: str = "") -> Any:
        return api.put(self._path(given, realm), body)


class PutBytes(RestCall[*Given]):
    method = "PUT"

    def __call__(self, api: AdminApi, *given: *Given, body: bytes, query: Query | None = None) -> None:
        api.put_bytes(self._path(given), body, query)


class Patch(RestCall[*Given]):
    method = "PATCH"

    def __call__(self, api: AdminApi, *given: *Given, body: Mapping[str, Any], realm: str = "") -> Any:
        return api.patch(self._path(given, realm), body)


class Delete(RestCall[*Given]):
    method = "DELETE"

    def __call__(
        self, api: AdminApi, *given: *Given, body: Mapping[str, Any] | None = None, realm: str = ""
    ) -> Any:
        return api.delete(self._path(given, realm), body=body)


# Nodes and the cluster
metrics = GetBytes[()]("/metrics")
metadata = Get[()]("/v1/metadata")
expiries = Get[()]("/v1/expiries")
findings = Get[()]("/v1/findings")
node_urls = Get[()]("/v1/node-urls")
cluster_status = Get[()]("/v1/cluster")
config_check = Get[()]("/v1/cluster/config-check")
restart_check = Get[()]("/v1/cluster/restart-check")
check_secret = Get[()]("/v1/cluster/secret-check")
rotate_shared_secrets = Post[()]("/v1/cluster/shared-secrets/rotate")
unheard_nodes = Get[()]("/v1/cluster/unheard")
elect_leaders = Post[()]("/v1/cluster/elections")
plan_rebalance = Get[()]("/v1/cluster/rebalance")
rebalance = Post[()]("/v1/cluster/rebalance")
change_broker_settings = Patch[()]("/v1/cluster/settings")
trust_clock = Post[()]("/v1/cluster/trust-clock")
upgrade_cluster = Post[()]("/v1/cluster/upgrade")
admit_node = Post[int]("/v1/cluster/nodes/{node}/admit")
drain_node = Post[int]("/v1/cluster/nodes/{node}/drain")
remove_node = Post[int]("/v1/cluster/nodes/{node}/remove")
replace_node = Post[int]("/v1/cluster/nodes/{node}/replace")
change_replicas = Post[str]("/v1/cluster/topics/{topic}/replicas")
diagnostics = Get[int]("/v1/debug/nodes/{node}/diagnostics")
log_levels = Get[int]("/v1/debug/nodes/{node}/log-levels")
change_log_levels = Patch[int]("/v1/debug/nodes/{node}/log-levels")
remote_status = Get[()]("/v1/remote")
verify_remote = Post[()]("/v1/remote/verify")
list_marks = GetAll[()]("/v1/marks")
change_marks = Post[()]("/v1/marks")

# Topics, groups and transactions
get_topic = Get[str]("/v1/topics/{topic}")
delete_topic = Delete[str]("/v1/topics/{topic}")
topic_masks = Get[str]("/v1/topics/{topic}/masks")
topic_tiers = Get[str]("/v1/topics/{topic}/tiers")
list_deleted_topics = GetAll[()]("/v1/deleted-topics")
restore_topic = Post[str]("/v1/deleted-topics/{topic}/restore")
purge_topic = PostMembers[str, str | None]("/v1/deleted-topics/{topic}/purge", "id")
get_cache_entry = GetBytes[str, str]("/v1/caches/{cache}/{key}")
put_cache_entry = PutBytes[str, str]("/v1/caches/{cache}/{key}")
delete_cache_entry = Delete[str, str]("/v1/caches/{cache}/{key}")
list_groups = GetAll[()]("/v1/groups")
get_group = Get[str]("/v1/groups/{id}")
get_group_lag = Get[str]("/v1/groups/{id}/lag")
put_start_offsets = Put[str]("/v1/groups/{id}/start-offsets")
held_letters = Get[str, str]("/v1/groups/{id}/held-letters/{topic}")
put_held_letters = Put[str, str]("/v1/groups/{id}/held-letters/{topic}")
record_erasure = Get[str]("/v1/topics/{topic}/erasure")
list_streams_groups = GetAll[()]("/v1/streams-groups")
get_streams_group = Get[str]("/v1/streams-groups/{id}")
list_transactions = GetAll[()]("/v1/transactions")
get_transaction = Get[str]("/v1/transactions/{id}")
abort_transaction = Post[str]("/v1/transactions/{id}/abort")
delete_transaction = Delete[str]("/v1/transactions/{id}")
delete_transactions = Post[()]("/v1/transaction-deletions")

# Erasure of records
order_erasure = Post[()]("/v1/erasures")
list_erasures = GetAll[()]("/v1/erasures")
get_erasure = Get[str]("/v1/erasures/{id}")
erasure_records = Get[str]("/v1/erasures/{id}/records")
cancel_erasure = PostMembers[str, bool]("/v1/erasures/{id}/cancel", "abandon")
report_tombstones = Post[str]("/v1/erasures/{id}/tombstones")
erasure_certificate = GetBytes[str]("/v1/erasures/{id}/certificate")
erasure_key = Get[()]("/v1/erasure-key")

# Logins
whoami = Get[()]("/v1/whoami")
list_users = GetAll[()]("/v1/users")
create_user = Post[()]("/v1/users")
get_user = Get[str]("/v1/users/{name}")
change_user = Patch[str]("/v1/users/{name}")
delete_user = Delete[str]("/v1/users/{name}")
user_rights = Get[str]("/v1/users/{name}/rights")
put_password = Put[str]("/v1/users/{name}/password")
compare_password = PostMembers[str, str]("/v1/users/{name}/password/compare", "password")
clear_refusals = Post[str]("/v1/users/{name}/clear-refusals")
list_tokens = GetAll[()]("/v1/tokens")
create_token = Post[()]("/v1/tokens")
rotate_token = Post[str]("/v1/tokens/{id}/rotate")
revoke_token = Delete[str]("/v1/tokens/{id}")
list_revocations = GetAll[()]("/v1/revocations")
revocation_matches = Get[()]("/v1/revocations/matches")
revocation_warnings = Get[()]("/v1/revocations/warnings")
create_revocation = Post[()]("/v1/revocations")
delete_revocation = Delete[str]("/v1/revocations/{id}")
list_sessions = GetAll[()]("/v1/sessions")
end_session = Delete[str]("/v1/sessions/{id}")

# Rights and quotas
list_roles = GetAll[()]("/v1/roles")
create_role = Post[()]("/v1/roles")
get_role = Get[str]("/v1/roles/{name}")
put_role = Put[str]("/v1/roles/{name}")
delete_role = Delete[str]("/v1/roles/{name}")
role_sources = Get[str]("/v1/roles/{name}/sources")
list_members = GetAll[str]("/v1/roles/{name}/members")
add_members = PostMembers[str, list[str]]("/v1/roles/{name}/members", "members")
remove_member = Delete[str, str]("/v1/roles/{name}/members/{member}")
list_policies = GetAll[()]("/v1/policies")
explain = Get[()]("/v1/authz/explain")
denials = Get[()]("/v1/authz/denials")
permissions = Get[()]("/v1/authz/permissions")
who_can = Get[()]("/v1/authz/who-can")
list_rbac_policies = GetAll[str]("/v1/tenants/{tenant}/rbac/policies")
add_rbac_policy = Post[str]("/v1/tenants/{tenant}/rbac/policies")
remove_rbac_policy = Delete[str]("/v1/tenants/{tenant}/rbac/policies")
list_groupings = GetAll[str]("/v1/tenants/{tenant}/rbac/groupings")
add_grouping = Post[str]("/v1/tenants/{tenant}/rbac/groupings")
remove_grouping = Delete[str]("/v1/tenants/{tenant}/rbac/groupings")
known_names = Get[()]("/v1/known-names")
list_quotas = GetAll[()]("/v1/quotas")
change_quota = PostMembers[Mapping[str, Any], Mapping[str, Any]]("/v1/quotas", "entity", "values")

# The audit log
audit_coverage = Get[()]("/v1/audit/coverage")
audit_file = Get[()]("/v1/audit/file")
audit_trails = Get[()]("/v1/audit/trails")
note_audit_copy = Post[()]("/v1/audit/copies")
audit_grants = GetAll[()]("/v1/audit/grants")
audit_needs = GetAll[()]("/v1/audit/needs")
audit_events = Get[()]("/v1/audit/events")
audit_head = Get[()]("/v1/audit/head")
audit_shares = Get[()]("/v1/audit/shares")
audit_keys = Get[()]("/v1/audit/keys")
audit_lines = Get[()]("/v1/audit/lines")
verify_audit = Get[()]("/v1/audit/verification")
exposed_tokens = Get[()]("/v1/audit/exposed-tokens")
name_digest = Get[()]("/v1/audit/name-digest")

# Keys
key_status = Get[()]("/v1/keys")
list_topic_keys = GetAll[()]("/v1/keys/topics")
rotate_key = PostMembers[str | None]("/v1/keys/rotate", "key")
rewrap_keys = Post[()]("/v1/keys/rewrap")
take_over_passphrase = Post[()]("/v1/keys/passphrase")
move_keys = Post[()]("/v1/keys/move")
reencrypt = PostMembers[str | None]("/v1/keys/reencrypt", "topic")
list_reencryptions = GetAll[()]("/v1/keys/reencryption")
start_over = PostMembers[str]("/v1/keys/start-over", "topic")
shred = Post[()]("/v1/keys/shred")
list_erasure_certificates = GetAll[()]("/v1/keys/certificates")
get_erasure_certificate = Get[str]("/v1/keys/certificates/{id}")
rotate_secret = Post[str]("/v1/keys/secrets/{name}/rotate")
signing_keys = Get[str]("/v1/keys/signing/{name}")
rotate_signing_key = Post[str]("/v1/keys/signing/{name}/rotate")

# Tenants
list_tenants = GetAll[()]("/v1/tenants")
create_tenant = Post[()]("/v1/tenants")
get_tenant = Get[str]("/v1/tenants/{tenant}")
change_tenant = Patch[str]("/v1/tenants/{tenant}")
delete_tenant = Delete[str]("/v1/tenants/{tenant}")
tenant_usage = Get[str]("/v1/tenants/{tenant}/usage")
initialize_tenant = Post[str]("/v1/tenants/{tenant}/initialize")
suspend_tenant = Post[str]("/v1/tenants/{tenant}/suspend")
resume_tenant = Post[str]("/v1/tenants/{tenant}/resume")
erase_tenant = Post[str]("/v1/tenants/{tenant}/erase")
recover_admin = Post[str]("/v1/tenants/{tenant}/recover-admin")
rotate_tenant_key = PostMembers[str, bool]("/v1/tenants/{tenant}/rotate-key", "now")
exchange_token = Post[str]("/v1/tenants/{tenant}/token/exchange")
list_issuers = GetAll[str]("/v1/tenants/{tenant}/idp-issuers")
trust_issuer = Post[str]("/v1/tenants/{tenant}/idp-issuers")
delete_issuer = Delete[str, str]("/v1/tenants/{tenant}/idp-issuers/{issuer}")

# Namespaces, and the topics that they share
list_namespaces = GetAll[()]("/v1/namespaces")
create_namespace = Post[str]("/v1/tenants/{tenant}/namespaces")
get_namespace = Get[str, str]("/v1/tenants/{tenant}/namespaces/{namespace}")
change_namespace = Patch[str, str]("/v1/tenants/{tenant}/namespaces/{namespace}")
delete_namespace = Delete[str, str]("/v1/tenants/{tenant}/namespaces/{namespace}")
namespace_usage = Get[str, str]("/v1/tenants/{tenant}/namespaces/{namespace}/usage")
list_tenant_namespaces = GetAll[str]("/v1/tenants/{tenant}/namespaces")
list_exports = GetAll[()]("/v1/exports")
create_export = Post[()]("/v1/exports")
delete_export = Delete[str, str, str]("/v1/exports/{topic}/{to_tenant}/{to_namespace}")
list_imports = GetAll[()]("/v1/imports")
create_import = PostMembers[str, str | None]("/v1/imports", "source", "alias")
delete_import = Delete[str]("/v1/imports/{alias}")

# Data rules
get_rules = Get[()]("/v1/rules")
put_rules = Put[()]("/v1/rules")
change_rules = Patch[()]("/v1/rules")
rule_warnings = Get[()]("/v1/rules/warnings")
list_rule_revisions = GetAll[()]("/v1/rules/revisions")
roll_back_rules = Post[()]("/v1/rules/rollback")
try_rules = Post[()]("/v1/rules/test")
scan_topic = Get[str]("/v1/rules/scan/{topic}")

# Bridges
list_bridges = GetAll[()]("/v1/bridges")
create_bridge = Post[()]("/v1/bridges")
get_bridge = Get[str]("/v1/bridges/{name}")
get_promotion = Get[str]("/v1/bridges/{name}/promotion")
change_bridge = Patch[str]("/v1/bridges/{name}")
delete_bridge = Delete[str]("/v1/bridges/{name}")
pause_bridge = Post[str]("/v1/bridges/{name}/pause")
resume_bridge = Post[str]("/v1/bridges/{name}/resume")
promote_bridge = PostMembers[str, bool]("/v1/bridges/{name}/promote", "force")
bridge_exports = Post[()]("/v1/bridge-exports")
list_consents = GetAll[()]("/v1/bridge-consents")
create_consent = Post[()]("/v1/bridge-consents")
delete_consent = Delete[str]("/v1/bridge-consents/{name}")

# Transforms, their modules, and sources
list_transforms = GetAll[()]("/v1/transforms")
put_transform = Put[str]("/v1/transforms/{name}")
delete_transform = Delete[str]("/v1/transforms/{name}")
transform_logs = Get[str]("/v1/transforms/{name}/logs")
add_transform_logs = Post[str]("/v1/transforms/{name}/logs")
report_transform = Post[str]("/v1/transforms/{name}/reports")
transform_credential = Post[str]("/v1/transforms/{name}/credential")
transform_assignments = Post[()]("/v1/transform-assignments")
wasm_key = Get[()]("/v1/wasm/key")
list_vendors = GetAll[()]("/v1/wasm/vendors")
trust_vendor = PostMembers[str, str]("/v1/wasm/vendors", "pem", "name")
delete_vendor = Delete[str]("/v1/wasm/vendors/{key_id}")
list_modules = GetAll[()]("/v1/wasm/modules")
import_module = Post[()]("/v1/wasm/modules")
module_bytes = GetBytes[str, int]("/v1/wasm/modules/{name}/{version}")
delete_module = Delete[str, int]("/v1/wasm/modules/{name}/{version}")
list_module_revocations = GetAll[()]("/v1/wasm/revocations")
revoke_module = PostMembers[str, str]("/v1/wasm/revocations", "sha256", "reason")
list_sources = GetAll[()]("/v1/sources")
report_source = Post[str]("/v1/sources/{name}/reports")
delete_source = Delete[str]("/v1/sources/{name}")
