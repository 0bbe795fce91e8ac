"""The health checks for data rules that conflict with schemas, settings or records, or stop a queue."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

from rivven.api.share.masked_waits import ListMaskedWaits
from rivven.app.health.context import CheckContext
from rivven.core.health_check import health_check
from rivven.features.data_rules.start import DataRulesFeature
from rivven.text import shell_word
from rivven.types import Operation, ResourceType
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
JOBS_MASKED: Final = FindingCode(
    "JOBS_MASKED",
    Severity.WARNING,
    "queue",
    "A worker of a work queue gets no jobs, because it would get them masked. They wait until their retention"
    " ends.",
    "grant the workers `unmask` on the rule, lift the mask, or give the group `share.jobs.masked=warn`",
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


@health_check(JOBS_MASKED, tenants="namespace", each_node=True)
async def queues_at_masks(context: CheckContext) -> AsyncIterator[Finding]:
    call, questions = context.call, context.services.questions
    for wait in await questions.ask(questions.node_id, ListMaskedWaits()):
        if not call.owns(wait.group_id):
            continue
        group = call.local(wait.group_id)
        topic = wait.topic if call.translation is None else call.translation.local_topic(wait.topic)
        sees_group = call.access.sees(Operation.DESCRIBE, ResourceType.GROUP, wait.group_id)
        if sees_group and call.access.sees(Operation.DESCRIBE, ResourceType.TOPIC, wait.topic):
            yield JOBS_MASKED.finding(wait.describe(topic), subject=f"queue {shell_word(group)}")
