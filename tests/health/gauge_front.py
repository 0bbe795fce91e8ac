"""The gauge `rivven_findings` of all nodes, as an alert sees it."""

import re

from tests.health.stage import Front, findings_of, registered_codes
from tests.shipped.command import is_stopped

_SERIES = re.compile(r'^rivven_findings\{.*code="(\w+)".*severity="(\w+)".*\} (\S+)$', re.MULTILINE)


def counts_of(node) -> dict[str, float]:
    """The node's gauge by code, without the codes that it counts as 0."""
    series = _SERIES.findall(node.metrics())
    for name, severity, _ in series:
        assert name not in registered_codes() or registered_codes()[name].severity == severity
    return {name: float(count) for name, _, count in series if float(count)}


class GaugeFront(Front):
    def codes(self, site):
        findings_of(site.asked, thorough=site.thorough)  # It spares the wait for a regular run.
        return {name for node in site.nodes if not is_stopped(node.pid) for name in counts_of(node)}
