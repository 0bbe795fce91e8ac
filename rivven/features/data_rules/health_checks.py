"""The health check for data rules that conflict with schemas, settings or stored records."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

from rivven.app.health.context import CheckContext
from rivven.core.health_check import health_check
from rivven.features.data_rules.start import DataRulesFeature
from rivven_shared.findings import Finding, FindingCode, Severity
from rivven_shared.listing import first_few

DATA_RULE_CONFLICT: Final = FindingCode(
    "DATA_RULE_CONFLICT",
    Severity.WARNING,
    "masks",
    "A topic's masking and validation rules (data rules) withhold or refuse its records, leave a field"
    " unmasked, or prevent tombstones from deleting records.",
    "change the rule, the schema or the topic's setting",
)
DATA_RULES_UNCHECKED: Final = FindingCode(
    "DATA_RULES_UNCHECKED",
    Severity.UNKNOWN,
    "masks",
    "The masking and validation rules (data rules) were not tested on the records of some topics.",
    "run the check as a user who may read the records unmasked, or test the rules with `rivven rules test`",
)

_TOPICS_NAMED: Final = 5


@health_check(DATA_RULE_CONFLICT, DATA_RULES_UNCHECKED, tenants="namespace", on_request=True)
async def rules_in_force(context: CheckContext) -> AsyncIterator[Finding]:
    review = context.feature(DataRulesFeature).standing_review(context.call)
    for each in await review.find_warnings():
        yield DATA_RULE_CONFLICT.finding(each.warning, subject=f"topic {each.topic}", remedy=each.cure)
    if review.unchecked:
        yield DATA_RULES_UNCHECKED.finding(
            "you may not read them unmasked, a partition leader does not respond, or the check timed out",
            subject=f"records of {first_few(sorted(review.unchecked), _TOPICS_NAMED)}",
        )
