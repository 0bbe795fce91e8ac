"""The list of all routes of the Admin API. A part of the broker adds its rows here, one line each.

A route that is not in this list is not served; a test asks each row for its permission.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from rivven.api.realm_security import Realm
from rivven.features.bridges import routes as bridges
from rivven.features.bridges.serving import routes as bridge_consents
from rivven.features.caches import routes as caches
from rivven.features.catalogue import Features as Features  # `Administration` only passes them on.
from rivven.features.data_rules.routes import dry_run, masks, pii
from rivven.features.data_rules.routes import rules as data_rules
from rivven.features.erasure import routes as erasure
from rivven.features.tenants.routes import (
    deletion,
    idp_issuers,
    invitations,
    namespaces,
    rbac,
    sharing,
    tenants,
    token_exchange,
    usage,
)
from rivven.features.tiered_storage import routes as tiers
from rivven.features.tiered_storage.backup import routes as remote
from rivven.features.transforms.routes import transforms, wasm
from rivven.http.admin import resource_name_listing
from rivven.http.admin.access import (
    access_denials,
    authz,
    cedar_policies,
    client_sessions,
    quotas,
    refused_passwords,
    revocations,
    roles,
    tokens,
    users,
)
from rivven.http.admin.audit import audit_report, audit_search, audit_trails
from rivven.http.admin.cluster import (
    broker,
    broker_settings,
    cluster_changes,
    cluster_status,
    config_check,
    credential_expiries,
    debug,
    findings,
    metadata,
    node_urls,
    restart_check,
    trust_clock_route,
)
from rivven.http.admin.keys import cluster_secret, encryption_keys, secret_rotation, shared_secrets
from rivven.http.admin.messaging import (
    affected_jobs,
    deleted_topics,
    groups,
    ownership_labels,
    redrives,
    source_connectors,
    streams_groups,
    topics,
    transactions,
)
from rivven.http.admin.openapi_route import OpenApiDocument
from rivven.http.admin.realm_routing import in_each_realm
from rivven.http.admin.routes import AnyRoute
from rivven.http.admin.services import AdminServices
from rivven.rights.explain import Explainer
from rivven.rights.grants import GrantFinder


def all_routes(services: AdminServices, features: Features, document: OpenApiDocument) -> list[AnyRoute]:
    """Returns the Admin API's route table. Raises ValueError if two routes share method and path."""
    explainer = _build_access_explainer(services)
    rows = [
        *broker.routes(services.broker),
        *cluster_status.routes(services.broker, services.metadata, services.membership),
        *node_urls.routes(services.broker, services.metadata, services.membership),
        *cluster_changes.routes(services.metadata, services.membership, services.unclean_elections),
        *trust_clock_route.routes(services),
        *credential_expiries.routes(services),
        *restart_check.routes(services),
        *config_check.routes(services),
        *findings.routes(services),
        *metadata.routes(services.metadata, services.changes),
        *debug.routes(services),
        *client_sessions.routes(services.sessions),
        *transactions.routes(services.transactions),
        *topics.routes(services),
        *broker_settings.routes(services),
        *groups.routes(services, explainer),
        *affected_jobs.routes(services),
        *redrives.routes(services.kafka),
        *streams_groups.routes(services.groups),
        *caches.routes(features.caches.entry),
        *_security_routes(services),
        *refused_passwords.routes(services),
        *revocations.routes(services),
        *audit_search.routes(services.audit, features.tenants.trails),
        *audit_report.routes(services),
        *audit_trails.routes(services.metadata),
        *authz.routes(explainer, services.lookup, services.realms),
        *access_denials.routes(services, explainer),
        *rbac.routes(services.realms),
        *cedar_policies.routes(services.chain, services.names),
        *resource_name_listing.routes(services.names),
        *encryption_keys.routes(services.keys, services.audit_signing),
        *remote.routes(features.tiered_storage.inspection),
        *secret_rotation.routes(services.broker_secrets, features.data_rules.review_new_secret),
        *cluster_secret.routes(services),
        *shared_secrets.routes(services, features.data_rules.review_new_secret),
        *tenants.routes(services, features.tenants, explainer),
        *invitations.routes(services),
        *namespaces.routes(services.metadata),
        *usage.routes(services.metadata, features.tenants.usage),
        *sharing.routes(),
        *bridge_consents.routes(services),
        *data_rules.routes(services.metadata, features.data_rules, features.transforms.warn_of_masks),
        *tiers.routes(services.kafka),
        *deleted_topics.routes(services, explainer),
        *erasure.routes(lambda: features.erasure.service),
        *masks.routes(services, features.data_rules.of, features.data_rules.identify_key_form),
        *pii.routes(features.data_rules.pii_search),
        *wasm.routes(services.metadata, features.transforms),
        *dry_run.routes(services.metadata, features.data_rules, explainer),
        *transforms.routes(services, features.transforms),
        *source_connectors.routes(services),
        *bridges.routes(services.metadata, features.bridges.service, features.bridges.region),
        *idp_issuers.routes(services),
        *token_exchange.routes(services, features.tenants),
        *deletion.routes(services.metadata, features.tenants),
        *document.routes(),
    ]
    seen: set[tuple[str, str]] = set()
    for row in rows:
        if (row.method, row.path) in seen:
            raise ValueError(f"the route {row.method} {row.path} is in the route table twice")
        seen.add((row.method, row.path))
    return rows


def all_console_routes(
    admin_rows: Sequence[AnyRoute], services: AdminServices, features: Features, key_rotation_days: int
) -> list[AnyRoute]:
    """The routes under /console/api. Only a broker whose console is opened imports them."""
    from rivven.features.data_rules.console import RulePages
    from rivven.features.registry.console import RegistryPages
    from rivven.http.console.route_table import console_routes

    schemas = RegistryPages(services.metadata, features.registry.backend)
    explainer = _build_access_explainer(services)
    rules = RulePages(services, features.data_rules.of, explainer)
    trails = features.tenants.trails
    return console_routes(admin_rows, services, explainer, schemas, rules, trails, key_rotation_days)


def _build_access_explainer(services: AdminServices) -> Explainer:
    users_known = services.authentication.users
    return Explainer(services.chain, services.roles, users_known, lambda: services.metadata.image.acls)


def _token_routes(own: AdminServices | Realm) -> list[AnyRoute]:
    grants = GrantFinder(lambda: own.metadata.image, own.roles, own.chain)
    return tokens.routes(own.tokens, own.roles, grants.groups_may_limit)


def _security_routes(services: AdminServices) -> list[AnyRoute]:
    """Returns the security routes, which the root and each tenant or namespace serve from their own state."""
    entropy, iterations = services.entropy, services.scram_iterations
    parts: list[Callable[[AdminServices | Realm], list[AnyRoute]]] = [
        _token_routes,
        roles.routes,
        lambda own: users.routes(own, entropy, iterations, services.sessions),
        lambda own: quotas.routes(own.metadata, services.names),
        lambda own: ownership_labels.routes(own.metadata),
    ]
    return [row for build in parts for row in in_each_realm(build(services), build)]
