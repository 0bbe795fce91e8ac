"""A new user without any right gets each tool running with only what `rivven authz denials` prints."""

from __future__ import annotations

import re
import shlex
from contextlib import suppress
from fnmatch import fnmatchcase
from subprocess import TimeoutExpired

import pytest

from tests.ecosystem import pipelines
from tests.ecosystem.manual import WAIT_SECONDS_MAX
from tests.shipped.command import RIVVEN, execute
from tests.shipped.connection import Account
from tests.shipped.waiting import until

pytestmark = pytest.mark.nightly

PATIENCE_SECONDS = 3
SEE, READ, WRITE, CREATE = "only see it, and nothing else", "consume", "produce", "create it"
IN_THE_TABLE = {
    ("group", "consume"): "join",
    ("transactional-id", "produce"): "write",
    ("topic", "DESCRIBE_CONFIGS"): "describe",
}


def chosen(printed, source, sink, group):
    """The commands that the user picks by their purposes. It knows only the names in its own program."""
    unwanted = {f"topic:{source}": (SEE, WRITE, CREATE), f"topic:{sink}": (SEE, READ, CREATE)}
    commands = {}
    for purpose, command in re.findall(r"^(?:# To (.+):\n)?rivven (.+)$", printed, re.MULTILINE):
        words = shlex.split(command)
        resource, action = (words[words.index(option) + 1] for option in ("--resource", "--action"))
        if resource.startswith("group:") and resource != f"group:{group}":
            wanted = purpose == SEE
        else:
            wanted = purpose not in unwanted.get(resource, (SEE,))
        if wanted:
            commands[resource, IN_THE_TABLE.get((resource.split(":")[0], action), action)] = words
    return commands


def ends(tool, seconds):
    with suppress(TimeoutExpired):
        tool.process.wait(seconds)
    return tool.process.returncode is not None


def works(tool, pipeline, advised):
    """Whether the tool does its job. The user lets it try for a moment after a refusal, and then ends it."""
    until(lambda: ends(tool, 1) or pipeline.done() or advised(), WAIT_SECONDS_MAX, tool.tail)
    ends(tool, PATIENCE_SECONDS)
    tool.process.terminate()
    ends(tool, PATIENCE_SECONDS)
    tool.kill()
    return pipeline.done()


@pytest.mark.parametrize(
    ("name", "source", "sink", "group", "rounds_max"),
    [
        ("bytewax", "readings", "alerts", None, 3),
        ("clickhouse", "views", "reports", "clickhouse", 3),
        ("quix", "sentences", "counts", "quix", 7),
        ("spark", "visits", "sessions", None, 2),
    ],
)
def test_following_denial_hints_gets_each_third_party_tool_running_with_only_documented_rights(
    manual, name, source, sink, group, rounds_max
):
    pipeline = getattr(pipelines, name)(manual)

    user = Account(manual.replaced["USER"], manual.replaced["PASSWORD"])
    login = manual.broker.connection(account=user).librdkafka_file(manual.directory / "user.properties")

    def advised():
        where = "--command-config", login, "--admin-url", manual.broker.admin_url()
        done = execute([RIVVEN, *where, "authz", "denials"])
        assert done.returncode == 0, done.stderr
        return chosen(done.stdout, source, sink, group)

    rounds = []
    while True:
        tool = manual.start(f"round-{len(rounds)}", pipeline.command)
        if works(tool, pipeline, advised):
            break
        rounds.append(advised())
        assert rounds[-1], tool.tail()
        print(f"round {len(rounds)}:", *rounds[-1])
        assert len(rounds) <= rounds_max
        for command in rounds[-1].values():
            manual.rivven(*command)

    assert rounds
    for resource, action in (right for granted in rounds for right in granted):
        assert "*" not in resource
        assert any(fnmatchcase(resource, each) and action == listed for each, listed in pipeline.rights)
