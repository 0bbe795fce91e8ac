"""Fills a bridge's source, types the guide's commands, and waits for what a mirror reports."""

from __future__ import annotations

import shlex

from tests.architecture.source import ROOT
from tests.dev.runbook import blocks
from tests.dev.transcript import strip_output
from tests.shipped.tenants import rivven_as

PAGE = ROOT / "docs/operate/bridges.md"


def numbered(first, end):
    return [(offset, str(offset)) for offset in range(first, end)]


def fill(site, topic, first, end, partition=0):
    assert not site.produce(topic, map(str, range(first, end)), partition)


def types(site, heading, directory):
    """The outputs that the page shows are compared in tests/dev/test_operate_manual.py."""
    [script] = [strip_output(text) for kind, text in blocks(PAGE, heading) if kind in ("sh", "console")]
    done = [rivven_as(site.node, None, *shlex.split(line)[1:], cwd=directory) for line in script.splitlines()]
    said = "".join(each.stdout + each.stderr for each in done)
    assert not any(each.returncode for each in done), said + site.served.tail()
    return said


def until_told(site, name, problem, *, stopped):
    def is_told(status):
        return any(problem in each["problem"] and each["stopped"] == stopped for each in status["partitions"])

    site.until_status(name, is_told)
