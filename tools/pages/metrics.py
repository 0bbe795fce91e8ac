"""The manual page of the metrics, made from the metrics themselves. Pure text; `tools/write_docs.py`
writes it."""

from __future__ import annotations

from rivven.telemetry.metrics import Metrics


def metrics_page() -> str:
    """docs/reference/metrics.md."""
    rows = [
        f"| `{family.name}` | {family.kind} | {', '.join(f'`{label}`' for label in family.labels)}"
        f" | {family.doc} |"
        for family in Metrics().families()
    ]
    return "\n".join(
        [
            "# Metrics and health",
            "",
            "This page is made from the code by `python tools/write_docs.py`; a test checks that "
            "it is up to date.",
            "",
            "`metrics.bind` (127.0.0.1:9644) serves, over HTTP and without authentication, "
            "therefore on loopback only:",
            "",
            "- `/metrics`: the Prometheus text format 0.0.4, or OpenMetrics 1.0.0 when the Accept "
            "header asks for it.",
            "  Besides the table below, `process_*`: memory, descriptors and processor time of the process.",
            "- `/livez`: 503 after a failed sync, which only a restart fixes, and 200 otherwise.",
            "- `/healthz`: 200 and a JSON object while the log is online, 503 when it is not.",
            "- `/readyz`: 200 while clients are served, 503 before, while stopping and after a failed sync.",
            "",
            "Metrics that name topics or groups have a [bounded](../operate/monitoring.md) number of series.",
            "With [several processes](../operate/processes.md#one-service), "
            "every metric also has the label `node_id`.",
            "",
            "| metric | kind | labels | meaning |",
            "|---|---|---|---|",
            *rows,
            "",
        ]
    )
