"""Decides which checks run where and for whom, and joins their findings.

A reader's request runs the once-checks on the node that it has reached, and asks every node to run the
checks of each node. A regular run has no reader, and only counts for this node's gauge. So that a problem is
counted once in the cluster, each node counts its own checks, and only the controller counts the once-checks.
A node that has no controller counts them too, because nobody else may be left to do it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from itertools import chain

from msgspec.structs import replace

from rivven.api.health_question import Reader, RunChecks
from rivven.app.health.context import (
    CheckContext,
    NodeParts,
    context_for,
    contexts_in_other_namespaces,
    sees_everything,
    speaks_for_operator,
)
from rivven.app.health.counts import LatestCounts
from rivven.app.health.single_run import CheckResult, run_check
from rivven.app.health.turns import Turns
from rivven.core.health_check import HealthCheck
from rivven.core.tasks import Tasks
from rivven.protocol.namespaces import tenant_of
from rivven_shared.findings import Finding, gravest_first, joined
from rivven_shared.registry_findings import NODE_NOT_CHECKED

REGULAR_SECONDS = 8.0
"""How long a regular check may take."""

_ABSENT_NODES = "absent nodes"
"""The name under which the nodes that gave no findings are counted."""

_ABSENCES = {"down": "the node is down", "timed_out": "the node does not answer"}


class HealthRegistry:
    """The health checks of one node. Its methods belong to the event loop."""

    def __init__(self, checks: Sequence[HealthCheck], parts: NodeParts, tasks: Tasks) -> None:
        self._parts = parts
        self._services = parts.services
        self._clock = clock = parts.services.clock
        self._once = [check for check in checks if not check.each_node]
        self._of_each_node = [check for check in checks if check.each_node]
        self._turns = {check.name: Turns[CheckResult](clock, tasks) for check in checks if check.on_request}
        self.counts = LatestCounts(clock)

    async def of_cluster(self, question: RunChecks) -> list[Finding]:
        """Returns all that a reader gets to see, the gravest first."""
        if not question.thorough:
            question = replace(question, wait_seconds=min(question.wait_seconds, REGULAR_SECONDS))
        found = await asyncio.gather(self._run(self._once, question), self._ask_nodes(question))
        return gravest_first(chain(*found))

    async def of_this_node(self, question: RunChecks) -> list[Finding]:
        """Answers the node that a reader has asked, which may be this one."""
        if question.reader is None:
            return []  # The controller's regular run only wants to know who answers.
        is_asked_elsewhere = question.asked_node != self._services.config.node.id
        if is_asked_elsewhere and question.thorough and speaks_for_operator(self._parts, question.reader):
            # The asked node runs these now, and counts what is left.
            self.counts.forget(check.name for check in self._once if check.on_request)
        return await self._run(self._of_each_node, question)

    async def run_regular_checks(self) -> None:
        node_id = self._services.config.node.id
        question = RunChecks(node_id, None, thorough=False, wait_seconds=REGULAR_SECONDS)
        runs = [self._run(self._of_each_node, question)]
        if self._counts_for_cluster():
            runs.append(self.of_cluster(question))
        else:
            self.counts.forget([_ABSENT_NODES, *(each.name for each in self._once if not each.on_request)])
        await asyncio.gather(*runs)

    def _counts_for_cluster(self) -> bool:
        membership = self._services.membership
        return membership is None or membership.cut_off or membership.controller in (-1, membership.node_id)

    async def _run(self, checks: Iterable[HealthCheck], question: RunChecks) -> list[Finding]:
        wanted = [check for check in checks if question.thorough or not check.on_request]
        return list(chain(*await asyncio.gather(*(self._run_one(check, question) for check in wanted))))

    async def _run_one(self, check: HealthCheck, question: RunChecks) -> list[Finding]:
        reader = question.reader
        may_take_long = check.on_request or check.deepens
        seconds = question.wait_seconds if may_take_long else min(question.wait_seconds, REGULAR_SECONDS)
        began = self._clock.monotonic()
        context = context_for(self._parts, check, reader, began + seconds, is_thorough=question.thorough)
        if context is None:
            return []
        others = contexts_in_other_namespaces(
            self._parts, check, reader, began + seconds, is_thorough=question.thorough
        )
        run = partial(run_check, check, context, others)
        if reader is not None and check.on_request:
            result = await self._run_in_turn(check, context, reader, run)
        else:
            result = await run()
        is_counted_here = check.each_node or check.on_request or self._counts_for_cluster()
        may_count = speaks_for_operator if check.on_request else sees_everything
        if is_counted_here and may_count(self._parts, reader):
            self.counts.keep(check.name, began, result.counts)
        return result.findings()

    async def _run_in_turn(
        self,
        check: HealthCheck,
        context: CheckContext,
        reader: Reader,
        run: Callable[[], Awaitable[CheckResult]],
    ) -> CheckResult:
        subject = reader.subject
        tenant = tenant_of(subject.principal.realm)
        same_rights = (
            subject.principal,
            subject.session_key,
            reader.login,
            reader.credential_kind,
            reader.whole_tenant,
        )
        result = await self._turns[check.name].take(tenant, same_rights, context.seconds_left(), run)
        if result is None:
            result = CheckResult(check, self._services.config.node.id)
            result.fail("the node was busy with other requests")
        return result

    async def _ask_nodes(self, question: RunChecks) -> list[Finding]:
        began = self._clock.monotonic()
        replies = await self._services.questions.ask_all(question)
        found = list(chain(*replies.answers.values()))
        for node_id, absence in replies.missing.items():
            why = _ABSENCES.get(absence.cause, "the node cannot be asked")
            found.append(NODE_NOT_CHECKED.finding(f"{why}, so its own checks did not run", nodes=[node_id]))
        if self._counts_for_cluster() and speaks_for_operator(self._parts, question.reader):
            self.counts.keep(_ABSENT_NODES, began, {NODE_NOT_CHECKED: len(replies.missing)})
        return joined(found)
