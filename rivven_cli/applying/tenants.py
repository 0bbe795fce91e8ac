"""Tenants and namespaces in `rivven apply`."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from ipaddress import ip_network
from pathlib import Path
from typing import Annotated, Final

from msgspec import Meta

from rivven.cluster.metadata.tenants.quotas import quota_changes
from rivven.cluster.metadata.tenants.realms import (
    DEFAULT_NAMESPACE,
    QUOTAS,
    TRAIL_BYTES_MAX,
    TRAIL_BYTES_MIN,
    TRAIL_DAYS_MAX,
    Tenant,
    changed_quotas,
    check_name,
)
from rivven.identity.passwords import require_complexity
from rivven.identity.users import check_user_name
from rivven.text import checked_region
from rivven_cli.applying.resources import (
    Amount,
    DeclaredResource,
    FileEntry,
    Handler,
    LoginEntry,
    Members,
    PlannedChange,
    ResourceKey,
    parse_amount,
    unknown_name_message,
    without_empty_values,
)
from rivven_cli.effects import warn_of_effects
from rivven_cli.unit_options import size_text
from rivven_client.admin import rest
from rivven_client.admin.tenants import END_SECONDS
from rivven_client.failures import ClientFailed
from rivven_shared.effects.audit_trails import TRAIL_LIMITS, describe_trail_limits


class RealmEntry(FileEntry, frozen=True, kw_only=True):
    name: str
    display_name: Annotated[str, Meta(max_length=200)] | None = None
    quotas: dict[str, Amount] | None = None

    def members(self, *, of_tenant: bool) -> Members:
        if self.quotas is None:
            return self.given("display_name")
        for name in self.quotas.keys() - QUOTAS.keys() - {"acls"}:
            raise ValueError(unknown_name_message("quota", name, QUOTAS))
        checked = changed_quotas({}, quota_changes(self.quotas), of_tenant=of_tenant)
        return self.given("display_name") | {
            "quotas": {key: parse_amount("", key, checked[key]) for key in checked}
        }


class TenantEntry(RealmEntry, frozen=True, kw_only=True):
    networks: list[str] | None = None
    regions: list[str] | None = None
    key: str | None = None
    key_rotation_days: Annotated[int, Meta(ge=1, le=36_500)] | None = None
    audit_days: Annotated[int, Meta(ge=1, le=TRAIL_DAYS_MAX)] | None = None
    audit_bytes: Amount | None = None
    admin: LoginEntry | None = None


_TRAIL_DEFAULTS = {name: getattr(Tenant(""), name) for name in TRAIL_LIMITS}


def _request_body(change: PlannedChange) -> Members:
    """Returns the Admin API request body that changes a tenant or namespace.

    A removed quota is sent as null, because the API keeps a quota that is omitted.
    """
    body = change.differing
    if "quotas" in body:
        body["quotas"] = dict.fromkeys((change.before or {}).get("quotas", ())) | body["quotas"]
    return body


class TenantHandler(Handler):
    kind, section, entry = "tenant", "tenants", TenantEntry

    def wanted(self, entry: TenantEntry, folder: Path) -> Iterator[DeclaredResource]:
        check_name("tenant", entry.name)
        if self.site.tenant not in ("", entry.name):
            raise ValueError(f"you are logged in to the tenant {self.site.tenant}, and cannot change another")
        members = entry.members(of_tenant=True) | entry.given("key", "key_rotation_days", "audit_days")
        if entry.audit_bytes is not None:
            size = members["audit_bytes"] = int(
                parse_amount("retention.bytes", "audit_bytes", entry.audit_bytes)
            )
            if not TRAIL_BYTES_MIN <= size <= TRAIL_BYTES_MAX:
                raise ValueError(
                    f"audit_bytes must be from {size_text(TRAIL_BYTES_MIN)} to {size_text(TRAIL_BYTES_MAX)}"
                )
        if entry.networks is not None:
            members["networks"] = list(dict.fromkeys(str(ip_network(each)) for each in entry.networks))
        if entry.regions is not None:
            members["regions"] = sorted(set(map(checked_region, entry.regions)))
        if entry.admin is not None and not self.site.tenant:
            check_user_name(entry.admin.name)
            if (password := entry.admin.password(folder)) is None:
                raise ValueError("the tenant's admin needs password_file or password_env")
            self.site.logins[entry.name] = entry.admin.name, password
        yield DeclaredResource(ResourceKey(self.kind, entry.name, entry.name), members)

    def present(self, keys: Collection[ResourceKey] | None) -> dict[ResourceKey, Members]:
        api, own = self.site.api, self.site.tenant
        if own:
            found = [rest.get_tenant(api, own)] if keys else []
        else:
            found = list(rest.list_tenants(api, etags=self.etags))
        names: Final = ("display_name", "quotas", "networks", "key", "key_rotation_days")
        return {
            ResourceKey(self.kind, each["name"], each["name"]): {name: each[name] for name in names}
            | {"regions": each.get("regions", [])}
            | {name: each.get(name, default) for name, default in _TRAIL_DEFAULTS.items()}
            for each in found
        }

    def exported(self) -> list[Members]:
        return [
            {name: value for name, value in each.items() if value != _TRAIL_DEFAULTS.get(name)}
            for each in super().exported()
        ]

    def check(self, change: PlannedChange, planned: Mapping[ResourceKey, PlannedChange]) -> None:
        site, name, new = self.site, change.key.name, change.differing
        if site.tenant:
            raise ValueError(
                f"only the operator can change a tenant, and the file would change its {', '.join(new)}"
            )
        site.require("")
        if new.keys() & {"key", "key_rotation_days"}:
            try:
                rest.key_status(site.api)
            except ClientFailed as failure:
                how = "enable it, or leave out key and key_rotation_days (in a Tenant, spec.encryption)"
                raise ValueError(
                    f"a tenant's key needs storage.encryption: {failure.reason}; {how}"
                ) from None
        if change.before:
            warn_of_effects(describe_trail_limits(name, change.before, new))
        if change.wanted is None:
            change.needs, change.note = "tenants", "with all that it has"
        elif change.before is None:
            if password := site.logins.setdefault(name, ("admin", None))[1]:
                require_complexity(password)
            else:
                change.note = f"`rivven tenant recover-admin {name}` gives its administrator a password"
        elif "key" in new:
            raise ValueError(
                f"the tenant's encryption key is {change.before['key'] or 'none'}, and cannot be changed"
            )
        # Widening networks or regions removes a protection, so it needs the same flag as deleting a denial.
        elif "networks" in new and _widens_networks(change.before["networks"], new["networks"]):
            change.needs, change.note = "denials", "it lets in further addresses"
        elif (
            "regions" in new
            and (old := set(change.before["regions"]))
            and not set() < set(new["regions"]) <= old
        ):
            change.needs, change.note = "denials", "its data may go to further regions"

    def make(self, changes: Sequence[PlannedChange]) -> None:
        [change], site = changes, self.site
        name = change.key.name
        if change.wanted is None:
            rest.delete_tenant(site.session.admin_with_timeout(END_SECONDS), name)
        elif change.before is not None:
            rest.change_tenant(site.api.if_match(self.etags.get(name)), name, body=_request_body(change))
        else:
            admin, password = site.logins[name]
            made = rest.create_tenant(
                site.api, body={"name": name, "admin": admin, "password": password, **change.after}
            )
            site.logins[name] = admin, password or made["password"]


def _widens_networks(before: list[str], after: list[str]) -> bool:
    """Whether the networks `after` admit addresses that `before` does not. An empty list admits all."""
    old = [ip_network(each) for each in before]
    inside = (
        any(
            new.overlaps(each) and new.prefixlen >= each.prefixlen
            for each in old
            if each.version == new.version
        )
        for new in map(ip_network, after)
    )
    return bool(before) and not (after and all(inside))


class NamespaceHandler(Handler):
    kind, section, entry = "namespace", "namespaces", RealmEntry

    def wanted(self, entry: RealmEntry, folder: Path) -> Iterator[DeclaredResource]:
        tenant, _, short = entry.name.rpartition("/")
        if not (tenant := tenant or self.site.tenant):
            raise ValueError("a namespace must be written TENANT/NAME")
        if self.site.tenant not in ("", tenant):
            raise ValueError(f"you are logged in to the tenant {self.site.tenant}, and cannot change another")
        check_name("tenant", tenant)
        check_name("namespace", short)
        name = f"{tenant}/{short}"
        yield DeclaredResource(ResourceKey(self.kind, name, name), entry.members(of_tenant=False))

    def present(self, keys: Collection[ResourceKey] | None) -> dict[ResourceKey, Members]:
        found = {
            ResourceKey(self.kind, each["name"], each["name"]): {
                "display_name": each.get("display_name", ""),
                "quotas": each["quotas"],
            }
            for each in rest.list_namespaces(self.site.api, etags=self.etags)
        }
        self._tenants = {key.name.partition("/")[0] for key in found}
        for key in keys or ():
            if key.name.endswith(f"/{DEFAULT_NAMESPACE}"):  # This namespace is created with its tenant.
                found.setdefault(key, {"display_name": "", "quotas": {}})
        return found

    def exported(self) -> list[Members]:
        every = (
            {"name": key.name, **without_empty_values(members)}
            for key, members in sorted(self.present(None).items())
        )
        return [each for each in every if len(each) > 1 or not each["name"].endswith(f"/{DEFAULT_NAMESPACE}")]

    def check(self, change: PlannedChange, planned: Mapping[ResourceKey, PlannedChange]) -> None:
        site, tenant = self.site, change.key.name.partition("/")[0]
        site.require(site.tenant)
        if tenant not in self._tenants and ResourceKey("tenant", tenant, tenant) not in planned:
            raise ValueError(f"there is no tenant {tenant}")
        if change.wanted is None:
            if change.key.name == site.realm:
                raise ValueError("the namespace cannot be removed while you are logged in to it")
            change.needs, change.note = "namespaces", "with its topics, groups and rules"

    def make(self, changes: Sequence[PlannedChange]) -> None:
        [change], site = changes, self.site
        tenant, _, short = change.key.name.partition("/")
        if change.wanted is None:
            rest.delete_namespace(site.session.admin_with_timeout(END_SECONDS), tenant, short)
        elif change.before is None:
            rest.create_namespace(site.api, tenant, body={"name": short, **change.after})
        else:
            api = site.api.if_match(self.etags.get(change.key.name))
            rest.change_namespace(api, tenant, short, body={"quotas": {}} | _request_body(change))
