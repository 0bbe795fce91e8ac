"""The manual page of the alerts, made from their rules. `tools/write_docs.py` writes it.

Each rule of k8s/monitoring/alerts.yaml ends with a comment that begins with "What to do:". The comment is
Markdown, and its links start at the repository's root.
"""

from __future__ import annotations

import re
from typing import Final

import yaml

OPENING: Final = """\
# Alerts

This page is made from `k8s/monitoring/alerts.yaml` by `python tools/write_docs.py`; a test checks that it is
up to date. [Monitoring](../operate/monitoring.md) says how to install the rules.
An alert fires once its condition has held for the time in the column *after*.

| alert | severity | after | meaning | what to do |
|---|---|---|---|---|
"""

_FINDINGS: Final = re.compile(r"- alert: (\w+)\n *# Findings:(.*)")
_EXCLUDED: Final = re.compile(r'code!~"([\w|]+)"')
_ADVICE: Final = re.compile(r"# What to do:(.*\n(?: *#.*\n)*)")


def alerts_page(rules_file: str) -> str:
    """docs/reference/alerts.md, from the text of the file of rules."""
    advice = _advice_by_alert(rules_file)
    page = OPENING
    for group in yaml.safe_load(rules_file)["spec"]["groups"]:
        for rule in group["rules"]:
            name = rule["alert"]
            cells = [
                f"`{name}`",
                rule["labels"]["severity"],
                rule.get("for", "at once"),
                rule["annotations"]["summary"],
                advice[name],
            ]
            page += "| " + " | ".join(cells) + " |\n"
    return page


def _advice_by_alert(rules_file: str) -> dict[str, str]:
    """Reads the comments from the text, because the YAML parser drops them."""
    advice = {}
    for rule in rules_file.split("- alert: ")[1:]:
        name = rule.split()[0]
        comment = _ADVICE.search(rule)
        if comment is None:
            raise ValueError(f'the alert {name} needs a comment that begins with "# What to do:"')
        words = [word for word in comment[1].split() if word != "#"]
        advice[name] = " ".join(words).replace("](docs/", "](../")
    return advice


def findings_by_alert(rules_file: str) -> dict[str, list[str]]:
    """Returns the codes in each rule's comment "Findings:", which have the same cause as its alert."""
    return {alert: codes.split() for alert, codes in _FINDINGS.findall(rules_file)}


def excluded_codes(rules_file: str) -> set[str]:
    """Returns the codes for which the two general rules never fire."""
    return {code for codes in _EXCLUDED.findall(rules_file) for code in codes.split("|")}
