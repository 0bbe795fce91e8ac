"""Checks that a test adds to a shipped broker, to see what the registry makes of them.

Each acts only while a file of its name is in the broker's directory. It notes each of its runs there.
"""

import asyncio
from pathlib import Path

from rivven.app.health import discovery
from rivven.core.health_check import health_check
from rivven.errors import RivvenError
from rivven.types import Operation, ResourceType
from rivven_shared.findings import FindingCode, Severity

SECRET_NAME = "a-name-that-no-reader-may-see"
MARKUP = "<img src=x>"


def _code(name, severity=Severity.WARNING):
    return FindingCode(name, severity, "sample", "A sample.", "remove the file")


BROKEN = _code("BROKEN", Severity.ERROR)
DAMAGED = _code("DAMAGED", Severity.ERROR)
MARKED_UP = _code("MARKED_UP", Severity.NOTE)
HANGING, MANY, COSTLY, OWN, FOR_ADMINS, TOPIC = map(
    _code, ("HANGING", "MANY", "COSTLY", "OWN", "FOR_ADMINS", "TOPIC")
)


def _is_on(name):
    if not Path(name).exists():
        return False
    with Path(name).open("a") as runs:
        runs.write("ran\n")
    return True


@health_check(BROKEN)
async def broken(_context):
    if _is_on("broken"):
        raise RivvenError(SECRET_NAME)
    return
    yield


@health_check(HANGING)
async def hanging(_context):
    if _is_on("hanging"):
        yield HANGING.finding("found before it hung")
        await asyncio.Event().wait()


@health_check(MANY)
async def many(_context):
    for number in range(150 if _is_on("many") else 0):
        yield MANY.finding("long " * 1000, subject=str(number))


@health_check(COSTLY, on_request=True)
async def costly(_context):
    if _is_on("costly"):
        yield COSTLY.finding("it is found")


@health_check(DAMAGED, on_request=True)
async def damaged(_context):
    if _is_on("damaged"):
        yield DAMAGED.finding("it is found")


@health_check(MARKED_UP)
async def marked_up(_context):
    if _is_on("marked_up"):
        yield MARKED_UP.finding(MARKUP, subject=MARKUP, remedy=MARKUP)


@health_check(OWN, each_node=True, tenants="namespace")
async def own(context):
    if _is_on("own"):
        yield OWN.finding(f"alter: {context.reader_may(Operation.ALTER)}", subject=context.call.chosen)


@health_check(FOR_ADMINS, right=Operation.ALTER, each_node=True, tenants="tenant")
async def for_admins(context):
    if _is_on("for_admins"):
        yield FOR_ADMINS.finding("it is found", subject=context.call.realm.name if context.call.realm else "")


@health_check(TOPIC, tenants="namespace")
async def topics(context):
    call = context.call
    stored = [each.name for each in context.admin.metadata.image.topics_by_id.values() if not each.internal]
    for name in filter(call.owns, stored if _is_on("topics") else ()):
        if call.access.allowed(Operation.DESCRIBE, ResourceType.TOPIC, name):
            yield TOPIC.finding("it exists", subject=call.local(name))


def install():
    samples = (broken, hanging, many, costly, damaged, marked_up, own, for_admins, topics)
    checks = (*discovery.all_checks(), *samples)
    discovery.all_checks = lambda: checks


PATCH = f"""
import sys
sys.path.append({str(Path(__file__).parent)!r})
import sample_checks
sample_checks.install()
"""
"""For `ShippedBroker.patch`."""
