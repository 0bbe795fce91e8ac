"""The route for a dry run of data rules. `features.data_rules.dry_run` does the work."""

from __future__ import annotations

from rivven.api.permissions import Permission, Reach
from rivven.cluster.metadata.service import MetadataService
from rivven.features.data_rules.routes.models import RulesTried, TrialRequest
from rivven.features.data_rules.routes.rules import rules_audit_details
from rivven.features.data_rules.start import DataRulesFeature
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route
from rivven.rights.explain import Explainer
from rivven.types import Operation


def routes(root: MetadataService, feature: DataRulesFeature, root_explainer: Explainer) -> list[AnyRoute]:
    async def dry_run(call: AdminRequest[TrialRequest]) -> RulesTried:
        realm, explainer, candidate, warnings = call.realm, root_explainer, None, []
        metadata = root if realm is None else realm.metadata
        if realm is not None:
            explainer = Explainer(realm.chain, realm.roles, realm.users, lambda: metadata.image.acls)
        if call.body.rules is not None:
            review = feature.review()
            candidate = await review.compiled([each.model_dump() for each in call.body.rules])
            warnings = await review.warnings(call, metadata, candidate, dry_run=True)
        answer = await feature.dry_run(call, explainer).run(candidate)
        answer.notes += warnings
        return answer

    return [
        Route(
            "POST",
            "/v1/rules/test",
            Reach.NAMESPACE,
            Permission(Operation.ALTER),
            dry_run,
            "Show what a reader would see under data rules; nothing changes",
            RulesTried,
            TrialRequest,
            audited="policy_change",
            target="rule:*",
            facts=lambda call: {"test": call.body.topic, "as": call.body.as_, **rules_audit_details(call)},
            in_realms=True,
            for_tenant="default",
        )
    ]
