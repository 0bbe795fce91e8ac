"""The files that name a version agree with each other."""

import re
import tomllib

import yaml

from rivven import __version__
from rivven.app.raft_engine import ENGINE_VERSION
from tests.architecture.source import ROOT
from tests.shipped.earlier import RELEASED


def version_of(folder):
    return tomllib.loads((ROOT / folder / "pyproject.toml").read_text())["project"]["version"]


def test_the_packages_and_the_chart_have_one_version():
    chart = yaml.safe_load((ROOT / "k8s/chart/Chart.yaml").read_text())
    assert {version_of("."), version_of("client"), chart["version"], chart["appVersion"]} == {__version__}


def test_broker_expects_the_version_of_the_native_wheel_that_is_built():
    assert version_of("native") == ENGINE_VERSION


def test_upgrade_page_lists_the_git_commit_of_each_earlier_release_in_the_changelog():
    newest, *earlier = re.findall(r"(?m)^## (\d\S+)", (ROOT / "CHANGELOG.md").read_text())
    page = (ROOT / "docs/operate/upgrade.md").read_text()
    commits = dict(re.findall(r"(?m)^\| (\d+\.\d+\.\d+) \| ([0-9a-f]{8}) \|$", page))
    assert newest == __version__
    assert set(earlier) <= commits.keys()
    assert RELEASED in commits.values()
