"""`rivven policy check` and `schema`: what a broker would say, without one."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from rivven.rights.cedar.vocabulary import schema_text
from rivven_cli.exits import Exit
from rivven_cli.main import run

TEMPLATES = Path(__file__).resolve().parents[3] / "config" / "policies"


def check(
    directory: Path, capsys: pytest.CaptureFixture[str], *options: str
) -> tuple[int, list[dict[str, object]]]:
    code = run(["policy", "check", str(directory), "-o", "json", *options])
    found: list[dict[str, object]] = json.loads(capsys.readouterr().out)
    return code, found


def test_policy_check_accepts_the_shipped_policies(capsys: pytest.CaptureFixture[str]) -> None:
    assert check(TEMPLATES, capsys) == (Exit.OK, [])
    assert run(["policy", "check", str(TEMPLATES)]) == Exit.OK
    assert "policies:" in capsys.readouterr().out


def test_policy_check_reports_every_problem_with_its_location(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "a.cedar"
    path.write_text("permit(principal, action, resource);\npermit(\n")
    code, found = check(tmp_path, capsys)
    assert code == Exit.FAILED
    assert [(row["level"], row["file"], row["line"]) for row in found] == [
        ("error", str(path), n) for n in (1, 2)
    ]
    path.write_text('@id("x") forbid(principal, action, resource);')
    code, found = check(tmp_path, capsys)
    assert code == Exit.FAILED
    assert found[0]["id"] == "x"


def test_policy_check_passes_when_there_are_only_warnings(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "a.cedar").write_text(
        '@id("x") permit(principal in Role::"shipping", action, resource) when { context.client_id == "a" };'
    )
    roles = tmp_path / "rbac.yaml"
    roles.write_text(
        "roles:\n  other:\n    permissions:\n      - {resource: 'topic:a', actions: [produce]}\n"
    )
    code, found = check(tmp_path, capsys, "--rbac", str(roles))
    assert code == Exit.OK
    assert [row["level"] for row in found] == ["warning", "warning"]
    roles.write_text(roles.read_text().replace("other", "shipping"))
    assert len(check(tmp_path, capsys, "--rbac", str(roles))[1]) == 1
    roles.write_text("rolls: {}\n")
    assert run(["policy", "check", str(tmp_path), "--rbac", str(roles)]) == Exit.CONFIG
    assert "rolls" in capsys.readouterr().err


def test_policy_check_validates_against_a_custom_schema(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "a.cedar").write_text('@id("x") permit(principal in Role::"a", action, resource);')
    schema = tmp_path / "own.cedarschema"
    schema.write_text(schema_text().replace("entity Role;", 'entity Role enum ["a", "b"];'))
    assert check(tmp_path, capsys, "--schema", str(schema)) == (Exit.OK, [])
    schema.write_text(schema_text().replace("entity Role;", 'entity Role enum ["b"];'))
    assert check(tmp_path, capsys, "--schema", str(schema))[0] == Exit.FAILED


def test_policy_schema_command_prints_the_cedar_schema(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["policy", "schema"]) == Exit.OK
    assert capsys.readouterr().out == schema_text()


def test_policy_check_names_the_policies_in_subfolders(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for folder in ("", "..2027_01_01", "teams/eu", "teams/.git"):
        (tmp_path / folder).mkdir(parents=True, exist_ok=True)
        (tmp_path / folder / "a.cedar").write_text("// none\n")
    (tmp_path / "linked").symlink_to("..2027_01_01")
    ignored = [("warning", str(tmp_path / folder / "a.cedar")) for folder in ("linked", "teams/eu")]
    code, found = check(tmp_path, capsys)
    assert (code, [(row["level"], row["file"]) for row in found]) == (Exit.OK, ignored)
    (tmp_path / "a.cedar").unlink()
    code, found = check(tmp_path, capsys)
    assert (code, [(row["level"], row["file"]) for row in found[1:]]) == (Exit.FAILED, ignored)


def test_policy_check_fails_for_a_forbid_that_never_applies(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "a.cedar").write_text('@id("x") forbid(principal, action, resource in Role::"admin");')
    code, [row] = check(tmp_path, capsys)
    assert (code, row["level"], row["id"], row["line"]) == (Exit.FAILED, "error", "x", 1)
