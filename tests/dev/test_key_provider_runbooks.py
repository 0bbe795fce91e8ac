"""The runbooks about keys with a real OpenBao, each line typed, and each ending with a restart."""

import os

import pytest
import yaml

from rivven_cli.exits import Exit
from tests.conformance.key_sites import running_openbao
from tests.dev.key_operator import (
    DOCS,
    GUIDE,
    MARKER,
    RUNBOOKS,
    KeyOperator,
    disk_copy_scripts,
    scripts_below,
)
from tests.dev.runbook import blocks
from tests.dev.transcript import strip_output

pytestmark = pytest.mark.nightly

MOVING = DOCS / "secure/changing-key-provider.md"
MOVE, LOSE = "Runbook: move from the keyring to Vault", "Runbook: lose a Vault key"


def of_kind(kind, page, heading):
    return [text for language, text in blocks(page, heading) if language == kind]


@pytest.fixture
def bao(tmp_path):
    with running_openbao(tmp_path / "openbao") as server:
        yield server


@pytest.fixture
def keeper(tmp_path, bao):
    made = KeyOperator(tmp_path / "operator")
    made.prepares()
    made.environment |= {"BAO_ADDR": bao.url, "BAO_TOKEN": bao.root_token, "HOME": str(made.directory)}
    made.environment["PATH"] += f"{os.pathsep}{bao.program.parent}"
    made.saves("/etc/rivven/vault-token", bao.token("rivven-operator")).chmod(0o600)
    yield made
    made.stops()


def begin(keeper, bao, page, heading):
    [settings] = of_kind("yaml", page, heading)
    keeper.adds(settings.replace("https://vault.example.com:8200", bao.url))
    keeper.starts()
    for topic in ("customers", "applicants"):
        keeper.asks(f"topic create {topic}")
        keeper.asks(f"produce {topic} '{MARKER}'")


def test_lost_vault_key_runbook_works_as_written(keeper, bao):
    begin(keeper, bao, RUNBOOKS, LOSE)
    look, make, wait = of_kind("sh", RUNBOOKS, LOSE)
    for _ in range(2):
        bao.delete_key("rivven")
        assert " missing " in keeper.types(look)
        assert "rivven" in keeper.asks("cluster check-restart", code=Exit.CLUSTER)
        assert "0 were up to date" in keeper.types(make)
        keeper.types(wait)
    keeper.restarts_and_reads()


def test_runbooks_for_rotation_backup_and_shredding_work_with_vault(keeper, bao):
    begin(keeper, bao, RUNBOOKS, LOSE)
    for script in scripts_below(RUNBOOKS, "Runbook: rotate keys"):
        keeper.types(strip_output(script))  # The page shows a keyring's output.
    keeper.stops()
    back_up, put_back = (
        "".join(line for line in script.splitlines(keepends=True) if "/mnt/keyring-backup" not in line)
        for script in disk_copy_scripts()
    )
    keeper.types(back_up)
    keeper.starts()
    *shredding, _keyring_only = scripts_below(RUNBOOKS, "Runbook: shred for a GDPR request")
    for script in shredding:
        keeper.types(script)
    keeper.stops()
    keeper.loses_data_and_keys()
    keeper.types(put_back)
    keeper.restarts_and_reads()
    assert "the key store has no keys of it" in keeper.topics()["applicants"]["problem"]


def test_runbook_for_moving_to_vault_works_as_written(keeper, bao):
    begin(keeper, bao, GUIDE, "Turn it on")
    [settings], [shown] = (of_kind(kind, MOVING, MOVE) for kind in ("yaml", "text"))
    move, wait, remove = of_kind("sh", MOVING, MOVE)
    file = keeper.etc / "rivven.yaml"
    config = yaml.safe_load(file.read_text())
    config |= yaml.safe_load(keeper.adapted(settings.replace("https://vault.example.com:8200", bao.url)))
    file.write_text(yaml.safe_dump(config))
    assert shown.replace("https://vault.example.com:8200", bao.url) in keeper.types(move)
    del config["storage"]["encryption"]["previous"]
    file.write_text(yaml.safe_dump(config))
    keeper.types(wait)
    keeper.types(remove)
    keeper.restarts_and_reads()
