"""A change acts where it was meant, says so, and changes nothing else.

Every command and route that changes something runs under every way to name a namespace, beside namesakes in
the root, in other namespaces and in another tenant. All that the broker stores is compared before and after.
"""

from __future__ import annotations

from collections import Counter

import click
import pytest

from tests.features.tenants.changes.left_out import left_out
from tests.features.tenants.changes.stage import Fact, Result, judge, staged
from tests.features.tenants.changes.table import CHANGES, COMMANDS, ROUTES, name_of
from tests.features.tenants.changes.ways import OF_COMMANDS, OF_ROUTES, in_rotation, ways_of
from tests.features.tenants.isolation.routes import catalogue
from tests.unit.cli.command_tree import every_command

pytestmark = pytest.mark.timeout(600)  # The first change waits for the whole stage.


def test_every_command_and_changing_route_is_in_the_table_of_changes_or_has_a_reason():
    commands = {
        " ".join(path)
        for path, command in every_command()
        if not command.hidden and (not isinstance(command, click.Group) or command.invoke_without_command)
    }
    changing = [route for route in catalogue() if not route.reads and not route.prefix]
    routes = {route.key for route in changing}
    listed = Counter([*set(map(name_of, CHANGES)), *left_out()])

    missing = (commands | routes) - listed.keys() - {route.key for route in changing if route.operators}
    assert not missing, "Add these to table.py or left_out.py in tests/features/tenants/changes."
    assert not listed.keys() - commands - routes, "These are gone."
    assert not [key for key, count in listed.items() if count > 1], "These are listed twice."


def test_rotation_of_ci_has_every_way():
    for changes, ways in ((COMMANDS, OF_COMMANDS), (ROUTES, OF_ROUTES)):
        assert {name for key in changes for name in in_rotation(key)} == ways.keys()


IN_PROD = "rivven: acting in the namespace acme/prod\n"
GRANTED = Fact("acme/prod", "role-granted", "orders")


@pytest.mark.parametrize(
    ("way", "result", "changed", "fault"),
    [
        ("--namespace", Result(True, IN_PROD), [GRANTED, GRANTED._replace(place="acme")], "is meant for"),
        ("--namespace", Result(True, IN_PROD), [GRANTED, GRANTED._replace(text="others")], "also changed"),
        ("--namespace", Result(True, IN_PROD), [GRANTED, GRANTED._replace(kind="acls")], "also changed"),
        ("--namespace", Result(True, IN_PROD), [], "changed no role-granted"),
        ("--namespace", Result(True, ""), [GRANTED], "says that it acts"),
        ("--namespace", Result(False, ""), [], "is refused"),
        ("a token against --namespace", Result(True, IN_PROD), [GRANTED], "is not refused"),
        ("a token against --namespace", Result(False, ""), [GRANTED], "has failed, but"),
    ],
)
def test_each_kind_of_fault_is_found(way, result, changed, fault):
    [found] = judge("rbac grant", OF_COMMANDS[way], result, changed)
    assert fault in found


@pytest.fixture(scope="module")
def stage(tmp_path_factory):
    with staged(tmp_path_factory.mktemp("changes")) as stage:
        yield stage


def check(stage, key, names):
    faults = [f"By {name}: {fault}" for name in names for fault in stage.faults(key, ways_of(key)[name])]
    assert not faults, "\n".join(faults)


@pytest.mark.slow
@pytest.mark.parametrize("key", CHANGES)
def test_change_acts_only_where_it_was_meant(stage, key):
    check(stage, key, in_rotation(key))


@pytest.mark.nightly
@pytest.mark.parametrize("key", CHANGES)
def test_change_acts_only_where_it_was_meant_under_all_other_ways(stage, key):
    check(stage, key, [name for name in ways_of(key) if name not in in_rotation(key)])
