"""What a source's `config` takes and refuses."""

import pytest

from rivven_connect.postgres.names import is_pattern, matches, name_of, parts_of
from rivven_connect.postgres.settings import PostgresSettings, PostgresTls

LEAST = {"host": "db.example.com", "database": "shop", "user": "rivven", "tables": ("orders",)}


def test_postgres_source_defaults_to_verified_tls_and_the_public_schema():
    assert PostgresSettings(**LEAST).tls.mode == "verify-full"
    assert parts_of("orders") == parts_of('"public"."orders"') == ("public", "orders")


@pytest.mark.parametrize("part", ['a"; drop table b; --', "orders\n", "a.b", "1 a", "größe", "*", "%s{}"])
def test_any_postgres_table_name_can_be_configured_and_matches_only_itself(part):
    name = name_of(part, part)
    assert parts_of(name) == (part, part)
    assert not is_pattern(name)
    assert matches([name], name)
    assert matches(["*.*"], name)
    assert not matches([name, "*"], name_of(part, "other"))


def test_postgres_table_pattern_matches_within_one_name_part():
    assert matches(["sales.order?_*"], "sales.orders_2026")
    assert not matches(["sales*.s", "sales.[a-z]*", "Sales.*"], "sales.orders")


@pytest.mark.parametrize("name", ['a"b', "a.b.c", "a.", '""', "a\0", "a" * 64, ""])
@pytest.mark.parametrize("key", ["tables", "exclude_tables"])
def test_table_name_that_postgresql_cannot_have_is_refused(name, key):
    with pytest.raises(ValueError, match=f"{key}: .* is not a valid name of a table"):
        PostgresSettings(**LEAST | {key: (name,)})


@pytest.mark.parametrize(
    "wrong",
    [
        *({"host": host} for host in ("/run/postgresql", "a,b", "", (), ("a", "b,c"), ("a:0",), "a:70000")),
        *({"slot": "A"}, {"topic_prefix": "a b"}, {"publication": "ö" * 32}),
        *({"topics": {"a*": "a"}}, {"topics": {"a": "a b"}}),
    ],
)
def test_postgres_source_refuses_settings_that_would_be_misinterpreted(wrong):
    with pytest.raises(ValueError, match=next(iter(wrong))):
        PostgresSettings(**LEAST | wrong)


def test_each_postgres_host_may_have_its_own_port():
    settings = PostgresSettings(**LEAST | {"host": ("a", "b:1", "::1", "[::1]:2", "[fe80::1%lo]"), "port": 7})
    addresses = [("a", 7), ("b", 1), ("::1", 7), ("::1", 2), ("fe80::1%lo", 7)]
    assert list(map(settings.address_of, settings.hosts)) == addresses


def test_postgres_tls_mode_verify_ca_needs_an_explicit_ca():
    with pytest.raises(ValueError, match="needs ca_path"):
        PostgresTls(mode="verify-ca")
