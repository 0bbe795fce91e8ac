"""The guide for authors of plug-ins, followed with nothing but its own blocks."""

from __future__ import annotations

import os
import re
import sys
import zipfile
from pathlib import Path

import pytest
import yaml
from confluent_kafka import KafkaError, Producer

from tests.architecture.source import ROOT
from tests.shipped.broker import ShippedBroker
from tests.shipped.bundle import bundle_of
from tests.shipped.command import RIVVEN, execute
from tests.shipped.connection import Account
from tests.shipped.plain_logins import MECHANISMS
from tests.shipped.plugin_packages import write_package
from tests.shipped.tenants import rivven_as

GUIDE = (ROOT / "docs/secure/plugins.md").read_text()
FILES = {name: text for text, name in re.findall(r"(?ms)^```\w+\n(# (\w+\.\w+)\n.*?)^```$", GUIDE)}

TALKATIVE = """
import logging
from rivven.plugins import Decision, PluginSettings, Secret

class Talkative:
    class Settings(PluginSettings):
        word: Secret

    def __init__(self, settings):
        logging.getLogger("talkative").warning("I have read %r", settings.word.read())

    def authorize(self, subject, actions):
        return [Decision.no_opinion("none")] * len(actions)

    def authorize_any(self, subject, operation, resource_type):
        return Decision.no_opinion("none")
"""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    folder = tmp_path / "author"
    folder.mkdir()
    for name, text in FILES.items():
        (folder / name).write_text(text)
    return folder


def python(folder: Path, *words: str) -> str:
    done = execute([sys.executable, *words], cwd=folder, timeout=280)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_example_package_is_the_guides_and_plugins_import_only_the_public_module() -> None:
    example = {
        path.name: path.read_text() for path in (ROOT / "examples/plugins").glob("*.*") if path.is_file()
    }
    assert len(example) == 4
    assert example == {name: FILES[name] for name in example}
    assert len(FILES) == len(re.findall(r"(?m)^```(?:python|toml|yaml|properties)$", GUIDE))
    plugins = "".join(text for name, text in FILES.items() if not name.startswith("test_"))
    assert set(re.findall(r"(?m)^(?:from|import) (rivven\S*)", plugins)) == {"rivven.plugins"}


@pytest.mark.slow
def test_tests_of_the_guide_pass_for_all_five_kinds(folder: Path) -> None:
    assert "4 passed" in python(folder, "-m", "pytest", "-q")


@pytest.mark.slow
def test_installed_package_serves_a_client_and_the_start_reports_an_unused_one(
    folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = tmp_path / "site"
    python(folder, "-m", "hatchling", "build", "-t", "wheel")
    with zipfile.ZipFile(next((folder / "dist").glob("*.whl"))) as wheel:
        wheel.extractall(site)
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(filter(None, [str(site), os.environ.get("PYTHONPATH")])))
    command, *shown = re.findall(r"(?ms)^```console\n\$ rivven (.*?)^```$", GUIDE)[0].splitlines()
    refused = execute([RIVVEN, *command.split()], cwd=folder)
    assert (refused.returncode, refused.stderr.splitlines()) == (3, shown)

    python(folder, "add_ann.py")
    points = (
        "[rivven.authenticators]\nPLAIN = other:Talkative\n[rivven.authorizers]\ntalks = other:Talkative\n"
    )
    write_package(site, "other", TALKATIVE, points)
    sections, pepper = yaml.safe_load(FILES["rivven.yaml"]), f"file:{folder / 'pepper'}"
    sections["auth"]["mechanism"] = MECHANISMS
    sections["auth"]["password_provider"]["settings"] = {"path": str(folder / "staff.json"), "pepper": pepper}
    sections["authorization"]["authorizers"].append("talks")
    sections["authorization"]["authorizer_settings"]["talks"] = {"word": pepper}
    with ShippedBroker(tmp_path / "broker", extra=sections) as broker:
        assert broker.logs("PLAIN (other.Talkative) in rivven.authenticators has no effect")
        assert broker.logs("I have read '[hidden]'")
        assert broker.logged().count("the plug-in ") == 1
        for words in (
            "topic create orders",
            "topic create payroll",
            "acl create --principal group:sales --resource topic:* --action produce --allow",
        ):
            done = rivven_as(broker, None, *words.split())
            assert done.returncode == 0, done.stderr
        ann = broker.connection(account=Account("ann", "ann-secret")).with_mechanism("PLAIN")
        errors = []
        with Producer(ann.librdkafka() | {"message.timeout.ms": 90_000}) as producer:
            for topic in ("orders", "payroll"):
                producer.produce(topic, b"hello", on_delivery=lambda error, _: errors.append(error))
                producer.flush(100)
        assert [error and error.code() for error in errors] == [None, KafkaError.TOPIC_AUTHORIZATION_FAILED]
        assert (folder / "pepper").read_text() not in broker.logged() + str(bundle_of(broker))

        question = (
            "authz explain --principal user:ann --group sales --action produce --resource topic:payroll"
        )
        assert "denied by reserved: only the group" in rivven_as(broker, None, *question.split()).stdout

        (folder / "staff.json").unlink()
        newcomer = broker.connection(account=Account("bob", "bob-secret")).with_mechanism("PLAIN")
        (folder / "bob").write_text(
            "".join(f"{key}={value}\n" for key, value in newcomer.librdkafka().items())
        )
        as_bob = [RIVVEN, "--command-config", str(folder / "bob"), "--timeout", "60"]
        failed = execute([*as_bob, "topic", "list"], timeout=120)
        assert failed.returncode == 10
        assert "its password provider is unavailable" in failed.stderr


@pytest.mark.slow
def test_broker_without_plugins_imports_none_of_their_machinery(tmp_path: Path) -> None:
    on_import = (
        "import sys\n"
        f"seen = open({str(tmp_path / 'imports')!r}, 'a', buffering=1)\n"
        "sys.addaudithook(lambda event, given: event == 'import' and print(given[0], file=seen))"
    )
    with ShippedBroker(tmp_path / "broker").patch(on_import):
        imported = set((tmp_path / "imports").read_text().split())
    assert {name for name in imported if "plugin" in name and name.startswith("rivven")} == {
        "rivven.core.plugin_lookup"
    }
