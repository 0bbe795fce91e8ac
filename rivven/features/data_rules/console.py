"""The console's view of a topic's data rules: the rules, the masked fields, and another reader's masks."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from rivven.api.feature_hooks import RulesOf, TopicDataRules
from rivven.api.permissions import Permission, Reach
from rivven.errors import RivvenError
from rivven.features.data_rules.import_rules import ImportRules
from rivven.features.data_rules.routes.masks import topic_masks
from rivven.features.data_rules.rule_validation import is_imported
from rivven.features.data_rules.start import CONFIGURED_RULE
from rivven.features.data_rules.unmatched_mask_warnings import MaskReview
from rivven.http.admin.access.authz import explainer_for_realm, is_disabled, look_up_member
from rivven.http.admin.large_responses import JSON
from rivven.http.admin.routes import AdminRequest, AnyRoute, Raw, Route
from rivven.http.admin.services import AdminServices
from rivven.http.console.data_rules import ReaderView
from rivven.http.relay.in_process_client import stored_topic
from rivven.http.views.responses import answer
from rivven.rights.authorizer import Action
from rivven.rights.explain import Explainer
from rivven.rules.rule_parser import document_of
from rivven.types import Operation, ResourceType


class RulePages:
    """Supplies the console's pages about a topic's data rules. Implements
    `http.console.data_rules.ConsoleRules`.

    `explainer` evaluates permissions outside of tenants.
    """

    def __init__(self, services: AdminServices, rules_of: RulesOf, explainer: Explainer) -> None:
        self._services, self._rules_of, self._explainer = services, rules_of, explainer

    def _rules(self, call: AdminRequest) -> tuple[TopicDataRules | None, bool]:
        """Returns the topic's data rules, and whether it is imported. An exporter's rules are not shown."""
        stored = stored_topic(call, self._services.kafka().topic(call, call.path["topic"]).name)
        rules = self._rules_of(stored, call.prefix)
        if is_imported(call, stored):
            return rules.of_importer if isinstance(rules, ImportRules) else None, True
        return rules, False

    async def view_as(self, call: AdminRequest, reader: str) -> ReaderView:
        """Let a caller who may read the topic see it as another reader does. The caller gets a scope that
        lifts only the masks that both may lift.

        The leader then applies all other masks in one pass. A second pass here would mask tokens again.
        """
        call.require(Operation.ALTER, ResourceType.CLUSTER)
        topic, explainer = call.path["topic"], explainer_for_realm(call, self._explainer)
        asked, why_unknown = await look_up_member(call, reader, explainer, self._services.lookup)

        def reader_may(operation: Operation, kind: ResourceType, name: str) -> bool:
            return explainer.decide(asked, Action(operation, kind, name)).allowed

        rules, imported = self._rules(call)
        names = {rule.name for rule in rules.masks} if rules else set()
        own = {rule.name for rule in rules.masks_for(call.access, audited=False)} if rules else set()
        masks = {name for name in names if not reader_may(Operation.UNMASK, ResourceType.RULE, name)}
        subject = call.subject
        if masks - own:
            lifted = (f"rule:{name}:unmask" for name in sorted(names - masks - own))
            subject = replace(subject, scope=(f"topic:{topic}:consume", *lifted))
        may_read = reader_may(Operation.READ, ResourceType.TOPIC, topic)
        disabled = is_disabled(call, self._services.realms, asked)
        return ReaderView(
            subject, may_read, sorted(masks), sorted(own - masks), imported, disabled, why_unknown
        )

    async def masks(self, call: AdminRequest, topic: str) -> dict[str, Any]:
        return (await topic_masks(self._services, self._rules_of, call, topic)).model_dump()

    async def _describe(self, call: AdminRequest) -> Raw:
        call.require(Operation.DESCRIBE, ResourceType.CLUSTER)
        found, imported = self._rules(call)
        rules = (*found.on_write, *found.masks) if found else ()
        own = found.masks_for(call.access, audited=False) if found else ()
        review = MaskReview(self._services.kafka(), self._services.console_workers, call)
        try:
            fields, problem = await review.masked_fields(call.path["topic"], rules), None
        except RivvenError as error:
            fields, problem = [[] for _ in rules], error.message
        items = [
            document_of(rule) | {"masks_caller": rule in own, "fields": paths}
            for rule, paths in zip(rules, fields, strict=True)
        ]
        for item in items:  # The patterns in a node's configuration are not for tenants.
            if call.realm is not None and item["name"] == CONFIGURED_RULE:
                item["config"] = {"set_by": "the operator"}
        return answer(items=items, imported=imported, problem=problem)

    def routes(self) -> list[AnyRoute]:
        needs = Permission(Operation.DESCRIBE, ResourceType.TOPIC, "{topic}")
        return [Route("GET", "/topics/{topic}/rules", Reach.DATA, needs, self._describe, "Its rules", JSON)]
