"""Changed policies come into force, or the previous ones stay and everybody is told."""

from __future__ import annotations

from pathlib import Path

import pytest

from rivven.rights.cedar.store import PolicyStore
from rivven.rights.cedar.validated_policies import PoliciesRefused
from rivven_shared.names.unknown_names import KnownNames
from tests.unit.rights.cedar.policy_world import Standing, write

PERMIT = '@id("{}") permit(principal, action, resource is Topic);\n'


class Told:
    def __init__(self) -> None:
        self.loaded: list[tuple[int, int]] = []
        self.failed = 0

    def policies_loaded(self, count: int, now_ms: int) -> None:
        self.loaded.append((count, now_ms))

    def policy_reload_failed(self) -> None:
        self.failed += 1


def store(directory: Path, told: Told, schema: Path | None = None) -> PolicyStore:
    return PolicyStore(
        directory, schema, told, Standing(1), lambda: KnownNames(roles=["known"], complete=["Role"])
    )


def ids(policies: PolicyStore) -> list[str]:
    return sorted(policies.rules.book.policies)


async def test_changed_added_and_removed_policy_files_take_effect(tmp_path: Path) -> None:
    told = Told()
    write(tmp_path, PERMIT.format("one"))
    policies = store(tmp_path, told)
    before, stamps = policies.rules, {policies.stamp}
    assert not await policies.poll_once()
    write(tmp_path, PERMIT.format("two"))
    assert await policies.poll_once()
    assert ids(policies) == ["two"]
    assert policies.stamp not in stamps
    write(tmp_path, PERMIT.format("three"), "b.cedar")
    await policies.poll_once()
    assert ids(policies) == ["three", "two"]
    (tmp_path / "a.cedar").unlink()
    await policies.poll_once()
    assert ids(policies) == ["three"]
    assert policies.version == 4
    assert policies.rules is not before
    assert told.loaded == [(1, 3_600_000), (1, 3_600_000), (2, 3_600_000), (1, 3_600_000)]
    assert told.failed == 0


def test_cedar_cache_version_changes_hourly_only_if_policies_depend_on_time(tmp_path: Path) -> None:
    clock = Standing(1)
    for name, condition, timed in (
        ("tls", "context.tls", False),
        ("hour", "context.hour < 9", True),
        ("weekday", "context.weekday < 6", True),
    ):
        write(tmp_path / name, f'@id("x") permit(principal, action, resource) when {{ {condition} }};')
        policies = PolicyStore(tmp_path / name, None, Told(), clock)
        before = policies.stamp
        assert policies.stamp == before
        clock.hour += 1
        assert (policies.stamp != before) is timed


@pytest.mark.medium
@pytest.mark.parametrize(
    "broken",
    [
        "permit(",
        "permit(principal, action, resource);",
        '@id("x") permit(principal is Person, action, resource);',
        '@id("x") forbid(principal, action, resource);',
        f'@id("x") permit(principal, action, resource) when {{ {"(" * 1000}true{")" * 1000} }};',
    ],
)
async def test_refused_policy_change_keeps_the_previous_policies(
    tmp_path: Path, broken: str, caplog: pytest.LogCaptureFixture
) -> None:
    told = Told()
    write(tmp_path, PERMIT.format("one"))
    policies = store(tmp_path, told)
    write(tmp_path, broken)
    assert await policies.poll_once()
    assert ids(policies) == ["one"]
    assert (policies.version, told.failed, len(told.loaded)) == (1, 1, 1)
    assert "a.cedar:1" in caplog.text
    assert "the previous ones stay in force" in caplog.text
    write(tmp_path, PERMIT.format("two"))
    await policies.poll_once()
    assert ids(policies) == ["two"]


async def test_unexpected_error_in_a_policy_reload_counts_as_a_refusal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    told = Told()
    write(tmp_path, PERMIT.format("one"))
    policies = store(tmp_path, told)

    def out_of_memory(*_: object) -> None:
        raise MemoryError

    monkeypatch.setattr("rivven.rights.cedar.store.read_rules", out_of_memory)
    write(tmp_path, PERMIT.format("two"))
    assert await policies.poll_once()
    assert (ids(policies), told.failed) == (["one"], 1)


async def test_vanished_policy_directory_keeps_the_previous_policies(tmp_path: Path) -> None:
    told = Told()
    directory = tmp_path / "policies"
    path = write(directory, PERMIT.format("one"))
    policies = store(directory, told)
    path.unlink()
    directory.rmdir()
    await policies.poll_once()
    assert ids(policies) == ["one"]
    assert told.failed == 1


def test_invalid_policies_raise_an_error_at_start(tmp_path: Path) -> None:
    write(tmp_path, '@id("x") forbid(principal, action, resource);')
    with pytest.raises(PoliciesRefused, match="unconditional forbid"):
        store(tmp_path, Told())


def test_policy_warnings_are_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    write(tmp_path, '@id("x") permit(principal in Role::"unknown", action, resource);')
    store(tmp_path, Told())
    assert 'Role::"unknown" is not known' in caplog.text


async def test_changed_cedar_schema_file_is_reloaded(tmp_path: Path) -> None:
    schema = tmp_path / "own.cedarschema"
    declared = 'entity User, Topic, Role; action "Read" appliesTo {{ principal: User, resource: {} }};'
    schema.write_text(declared.format("Topic"))
    told = Told()
    write(tmp_path / "policies", PERMIT.format("one"))
    policies = store(tmp_path / "policies", told, schema)
    schema.write_text(declared.format("Role"))
    assert await policies.poll_once()
    assert told.failed == 1
    assert ids(policies) == ["one"]


async def test_tenants_policy_with_an_impossible_test_stays_until_it_is_changed(tmp_path: Path) -> None:
    old = '@id("old") forbid(principal, action, resource) when { resource in Role::"admin" || !context.tls };'
    write(tmp_path, old)
    told = Told()
    with pytest.raises(PoliciesRefused):
        store(tmp_path, told)
    policies = PolicyStore(tmp_path, None, told, Standing(1), forbids_only=True)
    write(tmp_path, '@id("new") forbid(principal == User::"u", action, resource);', "b.cedar")
    assert await policies.poll_once()
    assert (ids(policies), [each.id for each in policies.tolerated]) == (["new", "old"], ["old"])
    write(tmp_path, old.replace("admin", "auditor"))
    assert await policies.poll_once() and told.failed == 1
    write(tmp_path, old.replace('in Role::"admin"', '== User::"ops"'))
    assert await policies.poll_once()
    assert (told.failed, policies.tolerated) == (1, [])
