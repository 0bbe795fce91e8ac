"""Every code block of the README and of the pages it leads newcomers to, run as it stands there.

A block is named by its heading and its place below it; one that is not named here fails the first test.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient

from tests.client.other_project import WITHOUT_OUR_PLUGINS
from tests.dev.configured import ConfiguredServer
from tests.dev.snippets import CERTIFICATES, ROOT, TEXT, blocks
from tests.dev.stranger import Stranger
from tests.interop.programs import JavaPrograms, NodePrograms
from tests.shipped.dev import DevBroker
from tests.shipped.on_disk import holding

pytestmark = pytest.mark.slow


TARGETS = "Rivven"
TWO_READERS = "One topic, two readers"  # test_demo.py
CORE = "A user, a token and a denial"
AFTER_THE_DEMO = "Erase one person, and show who uses what"  # test_demo.py
FIXTURE = "A real broker in pytest"
PYTHON = {
    "The Python client": "hello, world",
    "Python: confluent-kafka": "hello from confluent-kafka",
    "Python: aiokafka": "hello from aiokafka",
    "Python: kafka-python": "hello from kafka-python",
}
KCAT, NODE, JAVA, TOOLS = "kcat", "Node.js: kafkajs", "Java", "Kafka's command line tools"
SERVER = "On a server"  # tests/deployment/test_install_pages.py runs all its lines
RIGHTS = "Users, permissions and audit"
USERS, TOKENS, ROLES, AUDIT, ADMIN_API, QUOTAS = (
    RIGHTS if number == 1 else f"{RIGHTS}, {number}" for number in range(1, 7)
)
ENCRYPTION = "Encryption at rest"
SWITCHED_ON, KEYS, SHREDDED = ENCRYPTION, f"{ENCRYPTION}, 2", f"{ENCRYPTION}, 3"


def test_every_readme_code_block_is_run_by_a_test() -> None:
    rights = {USERS, TOKENS, ROLES, AUDIT, ADMIN_API, QUOTAS}
    known = {TARGETS, TWO_READERS, FIXTURE, *PYTHON, KCAT, NODE, JAVA, TOOLS, SERVER, *rights}
    known |= {CERTIFICATES, SWITCHED_ON, KEYS, SHREDDED}
    assert set(blocks()) == known | {CORE, AFTER_THE_DEMO, f"{AFTER_THE_DEMO}, 2"}
    fences = re.findall(r"^```", TEXT, re.MULTILINE)
    assert len(fences) == 2 * len(blocks())


def test_readme_begins_with_make_targets_that_exist() -> None:
    """`make run` is started in test_make.py; `make test` is what runs this."""
    first = next(iter(blocks().items()))
    assert first[0] == TARGETS
    targets = re.findall(r"^make (\w+)", first[1], re.MULTILINE)
    assert targets == ["run", "test"]
    for target in targets:
        planned = subprocess.run(
            ["make", "-n", target], cwd=ROOT, capture_output=True, text=True, timeout=30, check=False
        )
        assert planned.returncode == 0, planned.stderr


def test_readme_user_token_and_denial_print_what_the_page_shows(dev: DevBroker) -> None:
    assert "DENIED: user:shop consume topic:orders" in Stranger(dev).types(blocks()[CORE])


def test_readme_pytest_fixture_example_passes(stranger: Stranger) -> None:
    saved = stranger.saves("test_orders.py", blocks()[FIXTURE])
    assert "1 passed" in stranger.types(f"pytest {' '.join(WITHOUT_OUR_PLUGINS)} {saved.name}")


@pytest.mark.parametrize("heading", PYTHON)
def test_readme_python_example_runs_as_written(stranger: Stranger, heading: str) -> None:
    script = stranger.saves("snippet.py", blocks()[heading])
    assert PYTHON[heading] in stranger.types(f"{sys.executable} {script.name}").splitlines()


@pytest.mark.interop
def test_readme_kcat_example_runs_as_written(stranger: Stranger, kcat: str) -> None:
    assert "hello from kcat" in stranger.types(blocks()[KCAT]).splitlines()


@pytest.mark.interop
@pytest.mark.nightly
def test_readme_kafkajs_example_runs_as_written(stranger: Stranger, node: NodePrograms) -> None:
    script = stranger.saves("snippet.mjs", blocks()[NODE])
    assert "hello from kafkajs" in node.run_file(script, stranger.directory).splitlines()


@pytest.mark.interop
@pytest.mark.nightly
def test_readme_java_example_runs_as_written(stranger: Stranger, java: JavaPrograms) -> None:
    source = stranger.saves("Hello.java", blocks()[JAVA])
    assert "hello from Java" in java.run_file(source, stranger.directory).splitlines()


@pytest.mark.interop
@pytest.mark.nightly
def test_readme_kafka_tools_example_runs_as_written(stranger: Stranger, kafka_scripts: Path) -> None:
    assert "from-tools" in stranger.types(blocks()[TOOLS], path=kafka_scripts).splitlines()


def test_readme_user_acl_audit_and_quota_examples_run_in_sequence(stranger: Stranger) -> None:
    """One after the other, as a reader goes through them: later blocks speak of what earlier ones made."""
    printed = stranger.types(blocks()[USERS])
    assert re.search(r"orders\b.*", printed)
    assert "alice" in printed

    printed = stranger.types(blocks()[TOKENS])
    assert re.search(r"rvn_[0-9A-Za-z]{65}", printed)
    assert "revoked" in printed

    made = json.loads(stranger.types("rivven auth token create --name tried --ttl 1h -o json"))
    by_token = {"sasl.mechanism": "PLAIN", "sasl.username": "token", "sasl.password": made["token"]}
    assert AdminClient({**stranger.profile, **by_token}).list_topics(timeout=15).brokers, "every client can"

    printed = stranger.types(blocks()[ROLES])
    assert "ALLOWED: user:alice consume topic:orders" in printed
    assert "DENIED: user:alice delete topic:orders" in printed
    assert "role shipping allows READ" in printed

    printed = stranger.types(blocks()[AUDIT])
    assert re.search(r"acl_change .*topic:orders .*intent", printed)
    assert "intact" in printed

    assert "1000000" in stranger.types(blocks()[QUOTAS])


def test_readme_admin_api_example_runs_as_written(stranger: Stranger) -> None:
    printed = stranger.types_with_curl(blocks()[ADMIN_API])
    assert json.loads(printed)["principal"] == "User:admin"


@pytest.mark.nightly
def test_readme_encryption_at_rest_example_runs_as_written(tmp_path: Path) -> None:
    """Switched on for a development server that has a topic in plain, then block by block."""
    assignment, command = blocks()[SWITCHED_ON].strip().split(" ", 1)
    assert command == "make run"
    secret = b"for few eyes"
    with DevBroker(tmp_path) as broker:
        before = Stranger(broker)
        before.types(f"rivven topic create earlier\nrivven produce earlier '{secret.decode()}'")
    assert holding(tmp_path / "data", secret), "the control"
    name, _, value = assignment.partition("=")
    broker.server_environment[name] = value
    with broker:
        printed = before.types(blocks()[KEYS])
        assert re.search(r"customers\b", printed)
        before.types("rivven keys reencrypt --topic earlier --wait")
        assert not holding(tmp_path / "data", secret)
        assert "does not cover:" in before.types(blocks()[SHREDDED]), "which only a valid certificate says"
        assert "customers" not in before.types("rivven topic list")
        assert secret.decode() in before.types("rivven consume earlier --from-beginning --exit-at-end")


def test_readme_production_server_commands_initialise_and_start_a_broker(tmp_path: Path) -> None:
    """The last two commands, with the file that `config sample` prints."""
    lines = blocks()[SERVER].replace("/etc/rivven/rivven.yaml", "config/production.yaml")
    *_, initialise, serve = lines.strip().splitlines()
    server = ConfiguredServer(tmp_path / "server")
    stored = server.run(initialise)
    assert stored.returncode == 0, stored.stderr
    assert "password" in stored.stdout
    facts, code = server.serve(serve)
    assert facts["event"] == "ready"
    assert code == 0
