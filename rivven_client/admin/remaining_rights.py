"""Finds out what still gives the rights of ACLs that were removed. The broker's `explain` decides."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

from rivven_client.admin import rest
from rivven_client.admin.http import AdminApi
from rivven_client.admin.security import Rule
from rivven_shared.names.hosts import ANYWHERE, host_covers, host_key
from rivven_shared.realms import data_realm

if TYPE_CHECKING:
    from rivven_shared.admin_answers import EffectInfo

_RIGHTS_CHECKED = 200
"""How many rights are looked up. Each takes one request."""

_HOLDERS_NAMED = 10


class _RemovedRight(NamedTuple):
    principal: str
    operation: str
    resource: str
    """A ``*`` at the end stands for all names with that beginning."""
    host: str

    @property
    def can_log_in(self) -> bool:
        """Whether `explain` can be asked about the principal: a user, or a member of a group."""
        return self.principal != "user:*" and not self.principal.startswith("role:")

    @property
    def address(self) -> str:
        return "" if self.host == ANYWHERE else host_key(self.host).partition("/")[0]

    @property
    def query(self) -> list[tuple[str, str]]:
        return [("action", self.operation), ("resource", self.resource), ("address", self.address)]

    @property
    def resource_text(self) -> str:
        return f"{self.resource} from {self.address}" if self.address else self.resource


def remaining_rights(api: AdminApi, removed: Sequence[Rule]) -> Iterator[str]:
    """Yields a sentence for each right of these ACLs that another source gives, in whole or in part."""
    for number, right in enumerate(_rights_to_check(api, removed)):
        if number == _RIGHTS_CHECKED:
            yield f"only {number} rights were checked for other sources; see `rivven authz describe`"
            return
        yield from _describe_sources(api, right) if right.can_log_in else _describe_holders(api, right)


def _rights_to_check(api: AdminApi, removed: Sequence[Rule]) -> Iterator[_RemovedRight]:
    """Yields each ACL's right, and the parts of it that narrower rules allow."""
    effects: dict[str, list[EffectInfo]] = {}
    for rule in removed:
        if rule.permission != "allow" or "unknown" in (rule.resource_type, rule.operation) or rule.doubt():
            continue
        right = _right_of(rule)
        if right.can_log_in and right.principal not in effects:
            answer = rest.permissions(api, query=[("principal", right.principal)], realm=_realm_of_acls(api))
            effects[right.principal] = [each for each in answer["effects"] if each["effect"] == "allow"]
        parts = (_overlap(right, effect) for effect in effects.get(right.principal, ()))
        yield from dict.fromkeys([right, *filter(None, parts)])


def _realm_of_acls(api: AdminApi) -> str:
    """Only namespaces have ACLs, so the answers for a whole tenant would not be about them."""
    return data_realm(api.find_realm())


def _right_of(rule: Rule) -> _RemovedRight:
    kind, _, name = rule.principal.partition(":")
    resource = rule.resource_type
    if resource != "cluster":
        resource += f":{rule.resource}{'*' if rule.pattern == 'prefixed' else ''}"
    operation = rule.operation.upper().replace("-", "_")
    return _RemovedRight(f"{kind.lower()}:{name}", operation, resource, rule.host)


def _overlap(right: _RemovedRight, effect: EffectInfo) -> _RemovedRight | None:
    if effect["operation"] != right.operation and "ALL" not in (effect["operation"], right.operation):
        return None
    if _resource_covers(right.resource, effect["resource"]):
        right = right._replace(resource=effect["resource"])
    elif not _resource_covers(effect["resource"], right.resource):
        return None
    if host_covers(right.host, effect["host"]):
        return right._replace(host=effect["host"])
    return right if host_covers(effect["host"], right.host) else None


def _resource_covers(outer: str, inner: str) -> bool:
    return inner.startswith(outer[:-1]) if outer.endswith("*") else inner == outer


def _describe_sources(api: AdminApi, right: _RemovedRight) -> Iterator[str]:
    answer = rest.explain(
        api, query=[("principal", right.principal), *right.query], realm=_realm_of_acls(api)
    )
    for decided in answer["operations"]:
        if decided["allowed"]:
            allowing = [each["reason"] for each in decided["verdicts"] if each["verdict"] == "allow"]
            sources = "; ".join(dict.fromkeys([decided["reason"], *allowing]))
            yield f"{right.principal} may still {decided['operation']} on {right.resource_text}: {sources}"
    if not answer["allowed"] and (why := answer.get("groups_unknown")):
        holders = rest.who_can(api, query=right.query, realm=_realm_of_acls(api))["holders"]
        if groups := [each["principal"] for each in holders if each["principal"].startswith("group:")]:
            yield (
                f"{right.principal} may still {right.operation} on {right.resource_text} if it is in"
                f" {' or '.join(groups[:_HOLDERS_NAMED])}; that is unknown, because {why}"
            )


def _describe_holders(api: AdminApi, right: _RemovedRight) -> Iterator[str]:
    holders = rest.who_can(api, query=right.query, realm=_realm_of_acls(api))["holders"]
    named = [f"{each['principal']} ({each['rule']})" for each in holders]
    if len(named) > _HOLDERS_NAMED:
        named[_HOLDERS_NAMED:] = ["and more; see `rivven authz who-can`"]
    if named:
        yield f"these may still {right.operation} on {right.resource_text}: {', '.join(named)}"
