"""The manual page of the findings, made from their codes and checks. `tools/write_docs.py` writes it."""

from __future__ import annotations

import importlib
import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from pathlib import Path
from typing import Final

import yaml

from rivven.app.health.discovery import all_checks
from rivven.core.health_check import HealthCheck
from rivven_shared.findings import FindingCode, Severity
from rivven_shared.registry_findings import OWN_CODES
from tools.pages.alerts import excluded_codes, findings_by_alert

ROOT: Final = Path(__file__).resolve().parents[2]

OPENING: Final = """\
# Findings

This page is made from the code by `python tools/write_docs.py`; a test checks that it is up to date.

`rivven doctor`, [`rivven cluster status`](cluster-status.md), the console, `GET /v1/findings` and the gauge
[`rivven_findings`](../operate/monitoring.md#findings) all show the findings of the same checks.

| severity | meaning |
|---|---|
| error | Something is broken. The cluster is not healthy. |
| warning | Something needs attention soon. |
| unknown | Something could not be checked. |
| note | It is worth knowing, and may be intended. |
| ok | A check has passed. Only `rivven doctor` prints these. |

A finding that is marked *unhealthy* counts as an error does. *exit* is the exit code of `rivven doctor`, if
the finding fails it. Without one, `doctor` prints even an error as `warning`.

The column *who* names the permission that a user needs. For other users the check does not run,
and `healthy` leaves it out. A finding names only what its reader may see, and a tenant's user sees only those
of that tenant or namespace.

A *regular* check runs for every request, and about every 30 seconds on a broker whose metrics are scraped. A
check *on request* is costly. It runs for `rivven doctor`, `rivven cluster status --thorough`, the console's
button and `GET /v1/findings?thorough=true`, for one reader at a time.

The column *alert* names the [alert](alerts.md) that the finding raises. Where a general alert follows
"otherwise", it fires only while the condition of the cause's own alert does not hold.

## Alerts and the gauge

The cause of every critical alert is also an error finding, so the cluster is not healthy while it lasts. A
bridge that you have paused and a source whose runner you have shut down are no errors, although their alerts
may fire. A finding appears at once, while its alert waits some minutes. `rivven cluster status --wait` does
not wait for `healthy`.

`RivvenHealthError` and `RivvenHealthWarning` leave out a finding that an alert of its own covers. A stopped
node raises `RivvenDown`, and `RivvenHealthError` only if Prometheus no longer has it as a target. For that,
the nodes of a cluster must have the same target labels, apart from `instance`, `pod` and `node_id`. Otherwise
both alerts fire, and `RivvenNodeNotScraped` fires all the time.

A scrape runs no check. The regular checks begin ten seconds after a node's first scrape. Each node counts its
own findings, and the controller those of the whole cluster. What a check on request has found for an
administrator stays in the gauge until its next run, for at most an hour.
"""

_HEAD: Final = "| code | severity | meaning | remedy | who | runs | alert |\n|---|---|---|---|---|---|---|\n"

_SELECTOR: Final = re.compile(r'rivven_findings\{(?:code|severity)="(\w+)"')


def findings_page(rules_file: str) -> str:
    """docs/reference/findings.md. `rules_file` is the text of the alerts' rules."""
    order = list(Severity)
    codes = sorted(all_codes(), key=lambda code: (code.area, order.index(code.severity), code.name))
    alerts = _alerts_by_code(codes, rules_file)
    page = OPENING
    for area, of_area in groupby(codes, key=lambda code: code.area):
        rows = "".join(_row(code, alerts) for code in of_area)
        page += f"\n## {area}\n\n{_HEAD}{rows}"
    return page


def _alerts_by_code(codes: Sequence[FindingCode], rules_file: str) -> dict[str, str]:
    """Returns the cells of the column `alert`."""
    by_label = _alerts_by_label(rules_file)
    findings = findings_by_alert(rules_file)
    excluded = excluded_codes(rules_file)
    cells = {}
    for code in codes:
        parts = [" or ".join(f"`{alert}`" for alert, names in findings.items() if code.name in names)]
        general = by_label.get(code.name) or by_label.get(code.severity.value)
        if general and code.name not in excluded:
            parts.append(f"`{general}`")
        cells[code.name] = ", otherwise ".join(filter(None, parts))
    return cells


def _alerts_by_label(rules_file: str) -> dict[str, str]:
    """Returns the alert for each code or severity that a rule selects from the gauge."""
    return {
        label: rule["alert"]
        for group in yaml.safe_load(rules_file)["spec"]["groups"]
        for rule in group["rules"]
        for label in _SELECTOR.findall(rule["expr"])
    }


def all_codes() -> set[FindingCode]:
    """The codes of the broker's checks, and those that only the command finds."""
    return {*OWN_CODES, *(code for check in all_checks() for code in check.codes), *_codes_of_the_command()}


def _codes_of_the_command() -> Iterator[FindingCode]:
    for package in ("rivven_cli", "rivven_shared"):
        for path in (ROOT / package).rglob("*.py"):
            if "FindingCode" in path.read_text("utf-8"):
                module = importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
                yield from (each for each in vars(module).values() if isinstance(each, FindingCode))


def _row(code: FindingCode, alerts: Mapping[str, str]) -> str:
    checks = [check for check in all_checks() if code in check.codes]
    alert = alerts[code.name]
    if checks:
        who, runs = _readers(checks), _runs(checks)
    elif code in OWN_CODES:
        who, runs = "every reader", "with all checks"
    else:
        who, runs = "the command's user", "in the command"
        alert = ""  # The broker's gauge does not count it.
    cells = [f"`{code.name}`", _severity(code), code.meaning, _sentence(code.remedy), who, runs, alert]
    return "| " + " | ".join(cell.replace("|", r"\|") for cell in cells) + " |\n"


def _sentence(remedy: str) -> str:
    if not remedy:
        return ""
    if remedy.startswith("rivven "):  # A command must keep its spelling.
        return f"Run: {remedy}."
    return f"{remedy[0].upper()}{remedy[1:]}."


def _severity(code: FindingCode) -> str:
    parts = [code.severity.value]
    if code.unhealthy and code.severity is not Severity.ERROR:
        parts.append("unhealthy")
    if code.exit_code:
        parts.append(f"exit {int(code.exit_code)}")
    return ", ".join(parts)


def _readers(checks: Sequence[HealthCheck]) -> str:
    """Names each permission once, with every place where one of the checks accepts it."""
    places: dict[str, list[str]] = {}
    for check in checks:
        permission = check.right.name.title().replace("_", "")
        accepted = places.setdefault(permission, ["cluster"])
        if check.tenants and check.tenants not in accepted:
            accepted.append(check.tenants)
    permissions: dict[str, list[str]] = {}
    for permission, accepted in places.items():
        permissions.setdefault(" or ".join(accepted), []).append(permission)
    return "; ".join(f"{' or '.join(names)} on the {place}" for place, names in permissions.items())


def _runs(checks: Sequence[HealthCheck]) -> str:
    when = "on request" if all(check.on_request for check in checks) else "regular"
    if any(check.deepens for check in checks):
        when += ", and again on request"
    return f"{when}, on each node" if all(check.each_node for check in checks) else when
