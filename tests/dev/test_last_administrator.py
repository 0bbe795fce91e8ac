"""The only administrator has locked itself out, and follows the runbooks with their own commands."""

import json
import re

import pytest
import yaml

from rivven_cli.exits import Exit
from tests.dev.key_operator import DOCS, KeyOperator, scripts_below
from tests.dev.runbook import blocks

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

PAGE = DOCS / "secure/authentication-runbooks.md"
WAY_BACK = ("auth.users_file", "authorization.super_users", "docs/secure/authentication-runbooks.md")
[RESET] = scripts_below(PAGE, "Runbook: a lost password")


@pytest.fixture
def operator(tmp_path):
    """The sample configuration, but `admin` is a super user only as the first user."""
    made = KeyOperator(tmp_path)
    made.prepares()
    configure(made, authorization={})
    made.starts()
    yield made
    made.stops()


def configure(operator, **sections):
    file = operator.etc / "rivven.yaml"
    file.write_text(yaml.safe_dump(yaml.safe_load(file.read_text()) | sections))


def keep_password(operator, printed):
    operator.saves("admin.password", re.search(r"(?m)^password: +(\S+)", printed)[1])


def names_the_way_back(printed):
    return all(each in printed for each in WAY_BACK)


def resets(operator):
    lines = (operator.data / "audit/audit.log").read_text().splitlines()
    events = [event for event in map(json.loads, lines) if event.get("action") == "reset-password"]
    return [(event["result"], event["details"].get("enabled")) for event in events]


def test_reset_enables_a_disabled_administrator_says_so_and_audits_it(operator):
    operator.asks("auth token create --name old --scope cluster:describe")
    operator.asks("user disable admin")
    operator.stops()
    printed = operator.types(RESET)
    assert "is now enabled" in printed and not names_the_way_back(printed)
    printed = operator.types(RESET)
    assert "enabled" not in printed
    assert resets(operator) == [("intent", True), ("success", True), ("intent", None), ("success", None)]

    operator.starts()
    operator.asks("user list", code=Exit.AUTHENTICATION)
    keep_password(operator, printed)
    operator.asks("user create colleague --generate")
    assert [each["state"] for each in json.loads(operator.asks("auth token list --all -o json"))] == [
        "revoked"
    ]


@pytest.mark.parametrize("mishap", ["delete", "demote"])
def test_runbook_leads_back_after_the_only_administrator_was_deleted_or_demoted(operator, mishap):
    operator.asks("user create shop --generate")
    operator.asks(f"user {mishap} admin --yes")
    operator.stops()
    init = "server init --config /etc/rivven/rivven.yaml --admin admin"
    assert names_the_way_back(operator.asks(init, code=Exit.NO_CREDENTIALS))
    printed = operator.types(RESET, code=Exit.NO_CREDENTIALS if mishap == "delete" else 0)
    assert names_the_way_back(printed)
    if mishap == "demote":  # The reset gives no permission.
        keep_password(operator, printed)
        operator.starts()
        operator.asks("user create colleague --generate", code=Exit.DENIED)
        operator.stops()

    write_file, keys, log_in, create, grant, clean_up = (
        text for _, text in blocks(PAGE, "Runbook: no administrator is left")
    )
    before = (operator.etc / "rivven.yaml").read_text()
    operator.saves("rescue.password", "A new password, 42!").chmod(0o600)
    # With the default, each login costs librdkafka seconds, and on a busy machine the command's timeout.
    operator.types(write_file.replace("hash-password", "hash-password --iterations 8192"))
    configure(operator, **yaml.safe_load(operator.adapted(keys)))
    operator.starts()
    operator.types(log_in)
    if mishap == "delete":
        keep_password(operator, operator.types(create))
    operator.types(grant)
    operator.stops()
    (operator.etc / "rivven.yaml").write_text(before)
    operator.starts()
    operator.asks("--profile rescue user list", code=Exit.AUTHENTICATION)
    operator.types(clean_up)
    operator.asks("user create colleague --generate")
    operator.asks("role grant admin user:colleague")


def test_init_without_a_configuration_names_only_options_that_it_has(tmp_path):
    printed = KeyOperator(tmp_path).asks("server init --admin admin", code=Exit.USAGE)
    assert "--data-dir" in printed and "--dev" not in printed
