"""`rivven apply` with schemas, Strimzi's documents and services' users, against the shipped broker."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from tests.dev.runbook import blocks
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import admin_of, api_of, make_tenant, rivven_as, without_acting_line

pytestmark = pytest.mark.slow

PAGES = Path(__file__).resolve().parents[2] / "docs" / "operate"
EXTRA = {"auth": {"scram": {"iterations": 9000, "min_iterations": 5000}}}
PRUNE = ("--prune", "--allow-delete", "schemas")
PASSWORD = "Canary-pass 71!"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with PlainLoginBroker(tmp_path_factory.mktemp("apply"), extra=EXTRA) as started:
        yield started


@pytest.fixture
def admin(broker):
    with admin_of(broker) as opened:
        yield opened


def run(broker, content, *words, code=0, account=None):
    text = content if isinstance(content, str) else json.dumps(content)
    done = rivven_as(broker, account, "apply", "-f", "-", *words, input=text)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + without_acting_line(done.stderr)


def example(heading):
    return blocks(PAGES / "apply.md", heading)[0][1]


def record(name, **fields):
    listed = [{"name": field, "type": type_} for field, type_ in fields.items()]
    return json.dumps({"type": "record", "name": name, "fields": listed})


def pair(prefix, amount="int", **more):
    references = [{"name": "Money", "subject": f"{prefix}-money"}]
    return {
        "schemas": [
            {"subject": f"{prefix}-bill", "schema": record("Bill", sum="Money"), "references": references},
            {"subject": f"{prefix}-money", "schema": record("Money", amount=amount), **more},
        ]
    }


def test_applied_strimzi_user_keeps_its_password_and_gets_only_its_listed_rights(broker, admin, tmp_path):
    till, documents = Account("till", "q7ZpL2mXv9RtB4nKc8WdY3hJf6GsA1eU"), example("Strimzi's files")
    (tmp_path / "till").mkdir()
    (tmp_path / "till" / "password").write_text(till.password)
    assert till.password not in run(broker, documents, "--secrets", str(tmp_path))
    assert run(broker, documents, "--secrets", str(tmp_path)).startswith("no changes")
    floats, count = re.subn(r"(?<=: )\d+\b", r"\g<0>.0", documents)
    internal = documents.partition("---")[0].replace("spec: {", "spec: {topicName: __consumer_offsets, ")
    assert count == 4
    assert run(broker, f"{internal}---\n{floats}", "--secrets", str(tmp_path)).startswith("no changes")
    assert admin.topic("payments").settings["retention.ms"] == "604800000"
    assert set(api_of(broker).get("/v1/users/till")["mechanisms"].values()) == {8192}
    rivven_as(broker, till, "produce", "payments", input="paid\n", check=True)
    assert rivven_as(broker, till, "topic", "delete", "payments", "--yes").returncode == 12


@pytest.mark.parametrize("tenant", ["", "rounds"])
@pytest.mark.nightly
def test_apply_command_creates_a_user_with_the_declared_scram_iterations_and_role(broker, tmp_path, tenant):
    account = make_tenant(broker, tenant).account() if tenant else None
    (tmp_path / "password").write_text(PASSWORD)

    def applied(rounds, code=0):
        user = {"name": "shop", "password_file": str(tmp_path / "password"), "iterations": rounds}
        role = {"name": "shop", "permissions": ["topic:orders:consume,produce"]}
        return run(broker, {"users": [user], "roles": [role]}, "--name", "s", code=code, account=account)

    api = api_of(broker, account)
    assert "min_iterations" in applied(4096, code=16)
    assert "+ user shop" in applied(8192)
    assert "iterations: 8192 -> 5000" in applied(5000)
    assert applied(5000) == "no changes, 2 unchanged\n"
    assert api.get("/v1/users/shop")["mechanisms"] == {"SCRAM-SHA-256": 5000, "SCRAM-SHA-512": 5000}
    assert api.get("/v1/roles/shop")["permissions"] == [
        {"resource": "topic:orders", "actions": ["consume", "produce"]}
    ]
    rivven_as(broker, Account(f"shop@{tenant}".rstrip("@"), PASSWORD), "topic", "list", check=True)
    listing = ("apply", "--list-sets", "-o", "json")
    assert {"name": "s", "resources": 2} in json.loads(rivven_as(broker, account, *listing).stdout)
    made = json.loads(rivven_as(broker, account, *listing, "--name", "s").stdout)
    assert made == [{"kind": "role", "name": "shop"}, {"kind": "user", "name": "shop"}]


@pytest.mark.nightly
def test_apply_command_compares_a_new_retention_with_the_broker_default(broker):
    def warns(config):
        return "keeps less" in run(broker, {"topics": [{"name": "kept", "config": config}]})

    steps = [{"retention.ms": "1d"}, {}, {"retention.ms": "30d", "cleanup.policy": "delete"}, {}]
    assert [*map(warns, steps)] == [False, False, False, True]


@pytest.mark.parametrize("tenant", ["", pytest.param("subjects", marks=pytest.mark.nightly)])
def test_apply_command_orders_schemas_by_reference_and_checks_them_before_any_change(broker, tenant):
    account = make_tenant(broker, tenant).account() if tenant else None

    def applied(content, *words, code=0):
        return run(broker, content, "--name", "a", *words, code=code, account=account)

    with admin_of(broker, account) as admin:
        applied(pair("a"))
        assert applied(pair("a")) == "no changes, 2 unchanged\n"
        assert "a-bill: the subject would refuse" in applied(
            pair("a", "string", compatibility="none"), code=16
        )
        assert (admin.schema_versions("a-money"), admin.compatibility("a-money")) == ([1], "BACKWARD")
        applied(pair("a", "long", compatibility="backward_transitive"))
        assert admin.schema("a-bill")["references"] == [{"name": "Money", "subject": "a-money", "version": 2}]
        assert admin.compatibility("a-money") == "BACKWARD_TRANSITIVE"
        assert "--allow-delete schemas" in applied("schemas: []", "--prune", code=16)
        applied("schemas: []", *PRUNE)
        assert admin.subjects("a-") == []
        admin.register_schema("a-money", '"int"')
        assert applied("schemas: []", *PRUNE).startswith("no changes")


@pytest.mark.nightly
def test_apply_command_plan_refuses_schemas_that_the_registry_would_refuse(broker, admin):
    run(broker, pair("b"), "--name", "b")
    bill, money = pair("b")["schemas"]
    for entry, reason in [
        (money | {"schema": '"int"'}, "level: BACKWARD"),
        (money | {"schema": "{"}, "Invalid schema"),
        (money | {"subject": "new", "schema": "{"}, "Invalid schema"),
        (money | {"file": "x.avsc"}, "either file"),
        (money | {"breaking": True}, "needs the key `compatibility`"),
        (money | {"earlier": [{"schema": '"int"'}]}, "has a later version"),
        (bill | {"references": [{"name": "Money", "subject": "typo"}]}, "in no file"),
        (bill | {"references": [{"name": "Money", "subject": "b-bill"}]}, "circle"),
    ]:
        refusal = run(broker, {"schemas": [entry]}, code=16)
        assert reason in refusal
        assert "nothing was changed" in refusal
    pinned = bill | {"references": [{"name": "Money", "subject": "b-money", "version": 2}]}
    assert "which b-money lacks" in run(broker, {"schemas": [pinned, money]}, code=16)
    assert "b-bill refers to it" in run(broker, {"schemas": [bill]}, "--name", "b", *PRUNE, code=16)
    api_of(broker).post("/v1/users", {"name": "reader", "password": PASSWORD})
    run(broker, {"acls": [{"principal": "user:reader", "resource": "topic:b-*", "actions": ["consume"]}]})
    assert "needs WRITE" in run(broker, pair("b", "long"), code=12, account=Account("reader", PASSWORD))
    run(broker, pair("b", "long"))
    assert "2 stays the latest" in run(broker, pair("b"))


@pytest.mark.nightly
def test_export_keeps_schema_history_with_version_gaps_breaking_changes_and_tags(broker, admin, tmp_path):
    (tmp_path / "money.proto").write_text('syntax = "proto3"; message Money { int64 cents = 1; }')
    (tmp_path / "invoice.proto").write_text(
        'syntax = "proto3"; import "money.proto"; message I { Money m = 1; }'
    )
    (tmp_path / "schemas.yaml").write_text(example("Schemas"))
    rivven_as(broker, None, "apply", "-f", str(tmp_path), check=True)
    admin.register_schema("c-money", '"int"')
    admin.delete_schema("c-money")
    tags = {"tags": {"Money.amount": ["PII"]}}
    run(broker, pair("c", metadata=tags))
    run(broker, pair(":.staging:c"))
    run(broker, {"schemas": pair("c", "string", breaking=True, compatibility="FULL")["schemas"][1:]})
    exported = rivven_as(broker, None, "export", check=True).stdout
    assert run(broker, exported).startswith("no changes")
    (tmp_path / "second").mkdir()
    with ShippedBroker(tmp_path / "second", extra=EXTRA) as second, admin_of(second) as other:
        run(second, exported)
        assert run(second, exported).startswith("no changes")
        assert other.subjects() == admin.subjects()
        assert other.schema("c-bill")["references"][0]["version"] == 1
        assert other.schema("c-money", 1)["metadata"] == tags
        assert (other.schema_versions("c-money"), other.compatibility("c-money")) == ([1, 2], "FULL")
