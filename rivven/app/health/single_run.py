"""Runs one check once, and bounds what it yields. Whatever the check does, the run has a result."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from dataclasses import replace

from rivven.app.health.context import CheckContext
from rivven.core.health_check import HealthCheck
from rivven.errors import RivvenError
from rivven.http.admin.problem_details import Problem
from rivven.text import truncate_text
from rivven_shared.findings import Finding
from rivven_shared.registry_findings import CHECK_FAILED

FINDINGS_MAX = 100
"""Limit (Admin API): findings of one code from one check and node. Refusal: one further finding
counts the rest."""

CHARACTERS_MAX = 2000
"""Limit (Admin API): subject, text or remedy of a finding, in characters. Refusal: the rest is
cut off."""

_log = logging.getLogger("rivven.health")


class CheckResult:
    """The findings of one run on one node. `counts` also has those that the bound has left out."""

    def __init__(self, check: HealthCheck, node_id: int) -> None:
        self._check = check
        self._node_id = node_id
        self._codes = {code.name: code for code in check.codes}
        self._kept: list[Finding] = []
        self.counts = dict.fromkeys((*check.codes, CHECK_FAILED), 0)

    def add(self, finding: Finding) -> None:
        """Raises KeyError for a code that the check has not declared."""
        code = self._codes[finding.code]
        self.counts[code] += 1
        if self.counts[code] <= FINDINGS_MAX:
            self._kept.append(finding)

    def fail(self, text: str) -> None:
        """Adds that the check has no verdict. Nobody may then conclude that it would have found nothing."""
        codes = self._check.codes
        finding = CHECK_FAILED.finding(text, subject=f"check of {codes[0].name}", nodes=[self._node_id])
        unhealthy = any(code.makes_unhealthy for code in codes)
        self._kept.append(replace(finding, area=codes[0].area, unhealthy=unhealthy))
        self.counts[CHECK_FAILED] += 1

    def findings(self) -> list[Finding]:
        rest = [
            code.finding(f"{count - FINDINGS_MAX} more are not listed")
            for code, count in self.counts.items()
            if count > FINDINGS_MAX
        ]
        return [self._completed(finding) for finding in (*self._kept, *rest)]

    def _completed(self, finding: Finding) -> Finding:
        return replace(
            finding,
            subject=truncate_text(finding.subject, CHARACTERS_MAX),
            text=truncate_text(finding.text, CHARACTERS_MAX),
            remedy=truncate_text(finding.remedy, CHARACTERS_MAX),
            nodes=finding.nodes or ((self._node_id,) if self._check.each_node else ()),
        )


def _in_namespace(finding: Finding, name: str) -> Finding:
    """Names a namespace that the reader has not chosen. The remedy's commands would act in `default`."""
    remedy = finding.remedy.replace("`rivven ", f"`rivven --namespace {name} ")
    return replace(finding, subject=f"{finding.subject} in {name}", remedy=remedy)


async def run_check(
    check: HealthCheck, context: CheckContext, others: AsyncIterator[CheckContext]
) -> CheckResult:
    """Runs a check until its time is over, and then in the `others` of a tenant's namespaces. What it has
    found before a failure is kept.
    """
    result = CheckResult(check, context.services.config.node.id)
    # An error's text goes only to the log, because it may name what the reader must not see.
    try:
        async with asyncio.timeout(context.seconds_left()):
            async for finding in check.find(context):
                result.add(finding)
            async for other in others:
                async for finding in check.find(other):
                    result.add(_in_namespace(finding, other.call.chosen))
    except TimeoutError:
        _log.warning("the health check %s did not end in time", check.name)
        result.fail("the check timed out")
    except (RivvenError, Problem) as error:
        _log.warning("the health check %s has failed: %s", check.name, error)
        result.fail("the check has failed")
    except Exception:  # noqa: BLE001 - a bug in one check must hide no other
        _log.exception("unexpected error in the health check %s", check.name)
        result.fail("the check has failed")
    return result
