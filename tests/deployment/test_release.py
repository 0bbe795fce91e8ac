"""The release workflow as a document, since only GitHub can run it."""

import re

import pytest
import yaml

from tests.architecture.source import ROOT
from tests.deployment.programs import program, run

WORKFLOW = ROOT / ".github/workflows/release.yml"


@pytest.mark.slow
def test_actionlint_finds_nothing():
    assert (
        run(program("actionlint"), f"-shellcheck={program('shellcheck')}", *WORKFLOW.parent.iterdir()) == ""
    )


def test_a_release_waits_for_ci():
    jobs = yaml.safe_load(WORKFLOW.read_text())["jobs"]
    assert "./.github/workflows/ci.yml" in [jobs[name].get("uses") for name in jobs["draft"]["needs"]]


def test_both_machines_build_the_image_from_the_wheels_of_make_dist():
    build = yaml.safe_load(WORKFLOW.read_text())["jobs"]["build"]
    assert [each["machine"] for each in build["strategy"]["matrix"]["include"]] == ["x86_64", "aarch64"]
    script = "".join(step.get("run", "") for step in build["steps"])
    container = (ROOT / "Containerfile").read_text()
    # The compiled engine of rules serves only the Python that built it.
    assert re.findall(r"make dist PYTHON=python(\S+)", script) == re.findall(r"python:(\S+)-slim", container)
    stages = re.findall(r"--build-context (\w+)=dist", script)
    assert stages == re.findall(r"FROM scratch AS (\w+)", container) == ["engine", "broker"]
