"""Nobody can log in any more: `rivven server reset-password` on the stopped broker."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

import pytest

from rivven_cli.exits import Exit
from tests.conformance.client import Client
from tests.conformance.web import web_of
from tests.conformance.wire import Refused
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.command import execute
from tests.shipped.connection import Account
from tests.shipped.dev import DevBroker

pytestmark = pytest.mark.slow

PLAIN = "sasl_plaintext"


def reset(broker: ShippedBroker, user: str, *options: str | Path) -> subprocess.CompletedProcess[str]:
    given = options or ("--config", broker.config_path)
    command = [RIVVEN, "server", "reset-password", *given, "--user", user, "-o", "json"]
    return execute(command)


def test_reset_password_replaces_the_old_password_and_is_audited(own_directory: Path) -> None:
    with ShippedBroker(own_directory, protocols=(PLAIN,)) as broker:
        with Client(broker.connection(PLAIN)) as client:
            topic = client.create_topic()
        while_it_runs = reset(broker, broker.admin.user)
        assert while_it_runs.returncode == 5 and "in use" in while_it_runs.stderr, while_it_runs
        assert broker.stop() == 0

        done = reset(broker, broker.admin.user)
        assert done.returncode == 0, done
        found = Account(broker.admin.user, json.loads(done.stdout)["password"])
        broker.start()
        with pytest.raises(Refused):
            Client(broker.connection(PLAIN))
        with Client(broker.connection(PLAIN, found)) as client:
            assert client.describe_topic(topic).error_code == 0
            client.create_topic()  # the user may do what it could do before
        assert broker.stop() == 0

    log = broker.data / "audit" / "audit.log"
    events = [json.loads(line) for line in log.read_text().splitlines()]
    [before, after] = [event for event in events if event.get("action") == "reset-password"]
    assert (before["result"], after["result"]) == ("intent", "success")
    assert before["resource"] == f"user:{found.user}" and found.password not in log.read_text()
    verified = execute([RIVVEN, "audit", "verify", log.parent], text=False)
    assert verified.returncode == 0, verified


NEVER_STORES_REVOCATIONS = """
import asyncio
from rivven.identity.tokens.token_owners import TokenOwners
TokenOwners.store = lambda _: asyncio.sleep(0)
"""


def test_reset_password_revives_no_token_whose_revocation_a_crash_has_prevented(own_directory: Path) -> None:
    with ShippedBroker(own_directory).patch(NEVER_STORES_REVOCATIONS) as broker:
        token = web_of(broker).post("/v1/tokens", {"name": "leaked"}).json["token"]
        assert web_of(broker).with_token(token).get("/v1/whoami").status == 200
        assert web_of(broker).ask("PATCH", f"/v1/users/{broker.admin.user}", {"enabled": False}).status == 200
        broker.kill()

        done = reset(broker, broker.admin.user)
        broker.admin = Account(broker.admin.user, json.loads(done.stdout)["password"])
        broker.program = RIVVEN
        broker.start()
        assert web_of(broker).get("/v1/whoami").status == 200
        assert web_of(broker).with_token(token).get("/v1/whoami").status == 401


@pytest.mark.nightly
def test_reset_password_updates_the_client_files_of_the_development_server(tmp_path: Path) -> None:
    dev = DevBroker(tmp_path)
    with dev:
        pass
    profile = tmp_path / "data/dev/client.properties"
    profile.unlink()
    command = [RIVVEN, "server", "reset-password", "--user", "admin"]
    done = execute(command, cwd=tmp_path, env=dev.environment, check=True)
    [password] = re.findall("(?m)^sasl.password=(.+)$", profile.read_text())
    assert password in done.stdout
    with dev:
        listed = subprocess.run([RIVVEN, "topic", "list"], cwd=tmp_path, env=dev.environment, check=False)
        assert listed.returncode == 0


@pytest.mark.nightly
def test_reset_password_names_the_missing_user_directory_or_audit_output(
    own_directory: Path, tmp_path: Path
) -> None:
    broker = ShippedBroker(own_directory, protocols=(PLAIN,))
    broker.init()
    unknown = reset(broker, "nobody")
    assert unknown.returncode == 6
    assert "has no user 'nobody'" in unknown.stderr and f"there are: {broker.admin.user}" in unknown.stderr
    elsewhere = reset(broker, "admin", "--data-dir", tmp_path / "typo")
    assert elsewhere.returncode == 5 and "is not a broker's data directory" in elsewhere.stderr
    assert not (tmp_path / "typo").exists()
    broker.change(audit={"output": [{"type": "topic"}]})
    unrecorded = reset(broker, broker.admin.user)
    assert unrecorded.returncode == Exit.CONFIG and "has to be recorded" in unrecorded.stderr
