"""connect.yaml: what it takes, and the line that says what is wrong."""

import pytest

from rivven.config.errors import ConfigError
from rivven_connect import config
from rivven_connect.config import SourceEntry, load_connect, section

PAPER = """
sources:
  orders:
    connector: postgres-cdc
    transforms:
      - type: MaskField
        config:
          fields:
            - credit_card
            - ssn
            - email
          mask_patterns:
            credit_card: "****-****-****-{last4}"
            ssn: "***-**-{last4}"
            email: "{first}***@{domain}"
    config: {host: localhost, port: 5433, database: shop, user: cdc, password: env:SHOP, tables: [orders]}
"""
PINNED = "transforms: {cluster_id: abc, cluster_key: cluster.pub}\n"


@pytest.fixture
def load(tmp_path, monkeypatch):
    monkeypatch.setenv("SHOP", "hunter2")

    def loaded(text):
        (tmp_path / "connect.yaml").write_text(text)
        return load_connect(tmp_path / "connect.yaml")

    return loaded


def test_connect_file_with_a_masked_postgres_source_is_parsed(load):
    source = section(load(PAPER).sources["orders"], SourceEntry)
    assert (source.config.port, source.config.tls.mode) == (5433, "verify-full")
    assert source.config.password.reveal() == "hunter2"


def test_connect_file_paths_are_relative_to_the_file(load, tmp_path):
    trust = load(PINNED).transforms
    assert trust.cluster_key == str(tmp_path / "cluster.pub")
    assert trust.state_dir == str(tmp_path / "connect-state")


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("", "there is nothing to run"),
        (PINNED + PINNED, "given twice"),
        (PINNED + "source: {}", "source: unknown key"),
        ("transforms: {cluster_id: abc}", "transforms.cluster_key: is required"),
        (PINNED.replace("}", ", allow_unsigned: true}"), "transforms.allow_unsigned: unknown key"),
        (
            PAPER.replace("env:SHOP", "hunter2"),
            "sources.orders.config.password: the value must be a reference",
        ),
        (PAPER.replace("env:SHOP", "env:UNSET_HERE"), "env:UNSET_HERE: the environment has no such variable"),
        (PAPER.replace("postgres-cdc", "mysql-cdc"), "sources.orders.connector: is not one of the choices"),
        (PAPER.replace("MaskField", "Mask"), "sources.orders: transforms.0"),
        (PAPER.replace("  orders:", "  a/b:"), "'a/b' must be"),
    ],
)
def test_connect_file_error_is_reported_in_one_line(load, text, said):
    with pytest.raises(ConfigError) as refused:
        load(text)
    assert said in str(refused.value)
    assert "hunter2" not in str(refused.value) and "\n" not in str(refused.value)


@pytest.mark.parametrize(("text", "package"), [(PINNED, "wasmtime"), (PAPER, "psycopg2-binary")])
def test_connect_file_error_for_a_missing_extra_includes_the_install_command(
    load, monkeypatch, text, package
):
    monkeypatch.setattr(config, "find_spec", lambda _: None)
    with pytest.raises(ConfigError, match=f"-m pip install {package}$"):
        load(text)
