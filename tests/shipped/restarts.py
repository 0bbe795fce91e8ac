"""Asks a shipped broker whether its nodes would start again."""

from __future__ import annotations

import json

from tests.cli.in_process import run_command


def command(broker, line, code=0):
    """Runs `rivven` as the administrator, and returns what it has printed."""
    login = broker.connection().librdkafka_file(broker.directory / "client.properties")
    words = ["--command-config", str(login), "--admin-url", broker.admin_url(), *line.split()]
    return run_command(words, code)


def checked(broker, code=0):
    """The verdicts of a fresh check, by node."""
    nodes = json.loads(command(broker, "cluster check-restart -o json", code).out)["nodes"]
    return {node["id"]: node for node in nodes}


def reasons(node):
    return "\n".join(problem["reason"] for problem in node["problems"])
