"""The source of examples/postgres, over TLS and with a user who has only the example's rights."""

from __future__ import annotations

import json

import pytest
import yaml

from tests.architecture.source import ROOT
from tests.connect.debezium import records_of
from tests.connect.postgres import Postgres
from tests.features.transforms.runners import Runner
from tests.shipped.plain_logins import PlainLoginBroker

pytestmark = pytest.mark.slow

EXAMPLE = ROOT / "examples/postgres"
CLEAR = [b"ann@", b"078-05", b"4111-", b"bob@"]


def test_postgres_example_masks_values_before_they_leave_the_runner(tmp_path):
    sources = yaml.safe_load((EXAMPLE / "connect.yaml").read_text())["sources"]
    env = {"SHOP_PASSWORD": "change me", "TOKENS": "t" * 32}
    with Postgres(tls=True) as pg, PlainLoginBroker(tmp_path / "broker") as broker:
        pg.execute("create database shop")
        pg.execute((EXAMPLE / "shop.sql").read_text(), database="shop")
        config = sources["orders"]["config"]
        config |= {"port": pg.port, "tls": {"ca_path": str(pg.pki.ca)}}
        for name, mask in (
            ("keys", {"fields": ["id"], "token_key": "env:TOKENS"}),
            ("typo", {"fields": ["snn"]}),
        ):
            more = [*sources["orders"]["transforms"], {"type": "MaskField", "config": mask}]
            sources[name] = json.loads(
                json.dumps(sources["orders"] | {"transforms": more})
            )  # No YAML aliases.

        def read(name):
            return records_of(broker, f"{name}.public.customers")

        with Runner(broker, tmp_path / "runner", env=env, sources=sources) as runner:
            runner.until(lambda: read("orders") and read("keys"))
            pg.execute("update customers set email = 'bob@example.org', id = 2", database="shop")
            runner.until(lambda: len(read("orders")) == len(read("keys")) == 4)
            runner.says("MaskField names snn, which no table has")

        snapshot, deletion, _, creation = (each.value and json.loads(each.value) for each in read("orders"))
        masked = {"name": "Ann", "ssn": "***-**-1120", "credit_card": "****-****-****-1111"}
        assert snapshot["after"] == masked | {"id": 1, "email": "a***@example.com"}
        assert deletion["before"] == {"id": 1, "name": "", "email": None, "ssn": None, "credit_card": None}
        assert creation["after"] == masked | {"id": 2, "email": "b***@example.org"}
        tokens = {json.loads(each.key)["id"] for each in read("keys")}
        assert [len(token) for token in tokens] == [26, 26]
        assert not read("typo")
        everything = runner.log.read_bytes() + repr(read("orders") + read("keys")).encode()
        assert [text for text in CLEAR if text in everything] == []
