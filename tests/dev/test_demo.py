"""`rivven demo` against a development server, and the folders that hold credentials."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from rivven_cli.exits import Exit
from rivven_cli.main import run
from rivven_shared.gitignore import make_ignored_directory
from tests.dev.runbook import blocks
from tests.dev.stranger import Stranger

DOCS = Path(__file__).parents[2] / "docs"
TOUR = DOCS / "start/tour.md"


def untracked(directory):
    if shutil.which("git") is None:
        pytest.skip("git is not installed")
    listing = "git init -q && git ls-files --others --exclude-per-directory=.gitignore"
    return subprocess.check_output(["sh", "-c", listing], cwd=directory, text=True).splitlines()


@pytest.mark.slow
def test_demo_sets_up_a_dev_broker_and_keeps_credentials_private_and_out_of_git(dev, monkeypatch, capsys):
    monkeypatch.chdir(dev.directory)
    monkeypatch.setenv("RIVVEN_PROFILE", "")
    for environment in os.environ, dev.environment:  # The user's own default profile must not count.
        monkeypatch.setitem(environment, "XDG_CONFIG_HOME", str(dev.directory))

    def rivven(line, code=Exit.OK):
        assert run(line.split()) == code
        return "".join(capsys.readouterr())

    rivven("topic create demo-clicks")
    assert "topic demo-clicks" in rivven("demo", Exit.EXISTS)
    assert "demo-" not in rivven("role list"), "a refusal changes nothing"
    files = json.loads(rivven("demo --force -o json"))["logins"]
    assert "demo-orders-value" in rivven("schema list")

    [(_, session)] = blocks(TOUR, "One topic, two readers")
    typed = re.findall(r"^\$ (.+)$", session, re.MULTILINE)
    stranger = Stranger(dev)
    *steps, billing, analyst = stranger.types("\n".join(typed)).splitlines()
    assert [billing, analyst] == [line for line in session.splitlines() if not line.startswith("$")]
    assert "4111" in billing and "4111" not in analyst

    _, asked = blocks(TOUR, "Erase one person, and show who uses what")[-1]
    report = stranger.types(asked)
    assert re.search(r"demo-orders +user:demo-billing +0 +\d+ +demo-cards", report)
    assert "user:demo-analyst" in (dev.directory / "report.html").read_text()

    suggested = [line.split()[1:] for line in steps if line.startswith(" ")]
    assert suggested[:2] == [line.split()[1:] for line in typed[1:]]
    assert [run(words) for words in suggested[2:]] == [Exit.OK] * 4
    *shown, _, _, erasing = capsys.readouterr().out.splitlines()
    assert erasing == "would erase 22 records after a wait of 1d"
    assert [json.loads(line)["shop"] for line in shown[:2]] == ["acme", "zeta"]
    rows = [line.split()[:5] for line in shown]
    assert ["demo-orders", "0", "50", "200", "150"] in rows, "committed, end and lag"

    _, erase = blocks(TOUR, "Erase one person, and show who uses what")[0]
    assert re.search(r"waiting +22 +demo-clicks +GDPR-1", stranger.types(erase))

    assert [(dev.directory / file).stat().st_mode & 0o777 for file in files.values()] == [0o600] * 4
    assert not [name for name in untracked(dev.directory) if name.startswith("data/dev/")]


@pytest.mark.nightly
def test_commands_and_python_example_of_the_erasure_guide_run_as_written(stranger):
    guide = DOCS / "secure/erasure.md"
    stranger.types(re.findall(r"(?ms)^```sh\n(.*?)^```$", guide.read_text())[0])
    lines = "".join(blocks(guide, heading)[0][1] for heading in ("Allow it", "Find and order"))
    assert "1 records, from" in stranger.types(lines)
    stranger.saves("erase.py", blocks(guide, "In Python")[0][1])
    assert stranger.types(".venv/bin/python erase.py").splitlines() == ["1 [] []", "waiting"]


@pytest.mark.parametrize(
    "settings",
    [
        "",
        "security.protocol=SASL_SSL\nssl.ca.location=pki/ca.crt",
        "security.protocol=SASL_PLAINTEXT\nssl.ca.location=dev/ca.crt",
    ],
)
def test_demo_refuses_a_non_development_broker_before_connecting(settings, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    for folder in "pki", "dev":
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "ca.crt").touch()
        (tmp_path / folder / "ca.key").touch()
    (tmp_path / "other").write_text(f"bootstrap.servers=127.0.0.1:1\n{settings}\n")
    monkeypatch.setattr("rivven_cli.commands.demo.Admin", None)
    assert run(["demo", "--command-config", "other"]) == Exit.REFUSED
    assert "is not a development broker" in capsys.readouterr().err


def test_gitignore_is_written_only_into_a_credentials_folder_that_rivven_created(tmp_path):
    (tmp_path / "own").mkdir()
    for folder in "own", "tenants/acme":
        make_ignored_directory(tmp_path / folder)
        (tmp_path / folder / "client.properties").touch()
    assert untracked(tmp_path) == ["own/client.properties"]
