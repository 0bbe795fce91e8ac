"""Write the files that are made from the code: config/rivven.yaml, the pages of settings, limits,
metrics, commands, findings, alerts and the Python API, the tables of cluster levels, shared secrets and keys
that must be equal, and the chart's schema of `config` and copy of the alerts.

`python tools/write_docs.py` rewrites them; tests/unit/config/test_documentation.py fails while one is out
of date.
"""

from __future__ import annotations

import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))  # run from a checkout, installed or not


def generated() -> dict[str, str]:
    """Relative path -> text of every generated file."""
    from rivven.config.documentation import default_file
    from tools.chart_schema import with_config
    from tools.pages.across_nodes import across_nodes_table
    from tools.pages.alerts import alerts_page
    from tools.pages.commands import commands_page
    from tools.pages.configuration import configuration_page
    from tools.pages.findings import findings_page
    from tools.pages.levels import between_marks, with_levels
    from tools.pages.limits import limits_page
    from tools.pages.metrics import metrics_page
    from tools.pages.python_api import python_api_page
    from tools.pages.shared_secrets import exposed_table, shared_secrets_table

    alerts = (ROOT / "k8s/monitoring/alerts.yaml").read_text("utf-8")
    return {
        "config/rivven.yaml": default_file(),
        "docs/reference/alerts.md": alerts_page(alerts),
        "docs/reference/cluster-levels.md": with_levels(
            (ROOT / "docs/reference/cluster-levels.md").read_text("utf-8")
        ),
        "docs/reference/cluster-status.md": between_marks(
            (ROOT / "docs/reference/cluster-status.md").read_text("utf-8"), across_nodes_table()
        ),
        "docs/reference/commands.md": commands_page(),
        "docs/reference/configuration.md": configuration_page(),
        "docs/reference/findings.md": findings_page(alerts),
        "docs/reference/limits.md": limits_page(),
        "docs/reference/metrics.md": metrics_page(),
        "docs/reference/python-api.md": python_api_page(),
        "docs/secure/leaks.md": between_marks(
            (ROOT / "docs/secure/leaks.md").read_text("utf-8"), exposed_table()
        ),
        "docs/secure/security.md": between_marks(
            (ROOT / "docs/secure/security.md").read_text("utf-8"), shared_secrets_table()
        ),
        "k8s/chart/values.schema.json": with_config(
            (ROOT / "k8s/chart/values.schema.json").read_text("utf-8")
        ),
        # Helm reads no file outside a chart, and a link breaks when the chart is copied.
        "k8s/chart/alerts.yaml": "# Generated from k8s/monitoring/alerts.yaml by tools/write_docs.py.\n"
        + alerts,
    }


def main() -> None:
    for name, text in generated().items():
        (ROOT / name).write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
