"""A query says what it could not see, and says nothing where it has seen everything."""

import json
from datetime import UTC, datetime, timedelta

import confluent_kafka
import pytest

from rivven_cli.main import run
from rivven_client import Refused
from rivven_client.payloads import Payloads
from rivven_keys.keyring_file import keyring_at
from tests.cli.query_site import answer, running_site
from tests.shipped.registry import RegistryHttp, record
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("query")) as site:
        yield site


def warned(site, sql, **options):
    return answer(site, sql, **options)[1]


def test_sealed_field_is_named_if_the_query_reads_it(site, capsys, tmp_path):
    (keyring := keyring_at(tmp_path / "keys/keyring")).create()
    payloads = Payloads(keyring, fields={"people": ["/who/name"]})
    person = {"n": 1, "who": {"name": "Ann", "city": "Ulm"}}
    site.topic("people", person)
    value, headers = payloads.seal("people", json.dumps(person).encode())
    site.send("people", value, headers=headers)
    said = "people: who.name is sealed by its producer, first at partition 0, offset 1"
    assert run(site.arguments("SELECT count(*) FROM people WHERE who.name = 'Ann'")) == 0
    assert said in capsys.readouterr().err
    assert said in warned(site, "SELECT who FROM people")
    assert said in warned(site, "FROM people")
    assert said in warned(site, "SELECT count(*) FROM people p WHERE to_json(p) LIKE '%Ann%'")
    assert said in warned(site, "SELECT n FROM people WHERE COLUMNS('^w')::TEXT LIKE '%Ann%'")
    assert said in warned(site, "SELECT value FROM people", raw=True)
    assert warned(site, "SELECT n, who.city FROM people") == ""


def test_schema_that_encrypts_fields_is_named(site):
    rule = {"name": "pii", "kind": "TRANSFORM", "mode": "WRITEREAD", "type": "ENCRYPT", "tags": ["PII"]}
    schema = record({"name": "name", "type": "string", "confluent:tags": ["PII"]})
    with RegistryHttp(site.broker) as registry:
        number = registry.register("ruled-value", schema, ruleSet={"domainRules": [rule]})
    site.topic("ruled", number.to_bytes(5) + b"\2x")
    assert "has a rule that encrypts fields" in warned(site, "SELECT name FROM ruled")
    assert warned(site, "SELECT count(*) FROM ruled") == ""


def test_open_transaction_is_named_while_it_hides_records(site):
    site.topic("stuck", {"n": 0})
    producer = confluent_kafka.Producer(site.broker.connection().librdkafka(transactional_id="stuck"))
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("stuck", b'{"n": 1}')
    assert producer.flush(60) == 0
    sql, later = "SELECT count(*) FROM stuck", datetime.now(UTC) + timedelta(minutes=10)
    assert answer(site, sql) == ([(1,)], "")
    site.send("stuck", {"n": 2})
    said = "stuck: an open transaction ends the answer at offset 1 of partition 0"
    assert said in warned(site, sql)
    assert said in warned(site, sql, until=later)
    assert warned(site, sql, since=later) == ""
    producer.abort_transaction(60)
    until(lambda: answer(site, sql) == ([(2,)], ""))


def test_name_that_finds_another_spelling_names_the_numbered_column(site):
    site.topic("logins", {"userId": 0}, {"userID": 1, "_time": 5})
    assert warned(site, 'SELECT count("userID") FROM logins').endswith("is the column userID_1")
    assert warned(site, "SELECT _time FROM logins").endswith("is the column _time_1")
    assert warned(site, "SELECT userId FROM logins") == ""
    assert answer(site, "SELECT count(userID_1) FROM logins") == ([(1,)], "")


def test_schema_id_in_doubt_is_named_unless_the_context_is(site):
    schemas = {"fees-value": record("amount", "id"), ":.eu:sales-value": record("id", "amount")}
    with RegistryHttp(site.broker) as registry:
        for subject, schema in schemas.items():
            registry.import_schema(subject, schema, 900)
    for topic in ("archive", "fees"):
        site.topic(topic, (900).to_bytes(5) + b"\2i\2a")
    sql = "SELECT amount FROM archive"
    assert "schema id 900 of its values has different schemas in several contexts" in warned(site, sql)
    assert answer(site, sql, context=".eu") == ([("a",)], "")
    assert answer(site, sql, context=".") == ([("i",)], "")
    assert warned(site, "SELECT amount FROM fees") == ""


def test_unknown_schema_explains_why_its_columns_are_missing(site, caplog):
    site.topic("copied", (901).to_bytes(5) + b"\2x")
    with pytest.raises(Refused, match="amount"):
        site.query("SELECT amount FROM copied")
    assert "copied: its columns lack those of schema 901" in caplog.text


def test_truncation_and_placeholders_in_change_events_are_named(site):
    def event(op, after):
        return {"op": op, "after": after, "source": {"table": "notes"}}

    site.topic("notes")
    site.send("notes", event("c", {"id": 1, "text": "long"}), key="1")
    site.send("notes", event("u", {"id": 1, "text": "__debezium_unavailable_value"}), key="1")
    assert warned(site, "SELECT after.id FROM notes", latest_per_key=True) == ""
    assert "notes: after.text has a placeholder" in warned(site, "SELECT after.text FROM notes")
    site.send("notes", event("t", None))
    sql = "SELECT count(*) FROM notes"
    assert "truncated at partition 0, offset 2" in warned(site, sql, latest_per_key=True)
    assert warned(site, sql) == ""


def test_removed_mask_on_write_is_named_for_the_records_from_before(site):
    config = {"fields": ["salary"], "when": "write", "key": "clear"}
    site.admin.apply_data_rules([{"name": "w", "topics": ["wages"], "type": "MaskField", "config": config}])
    site.topic("wages", {"salary": 5})
    site.admin.remove_data_rules(["w"])
    later = datetime.now(UTC) + timedelta(minutes=10)
    site.send("wages", {"salary": 7}, timestamp=round(1000 * later.timestamp()))
    rows, said = answer(site, "SELECT sum(salary) FROM wages")
    assert rows == [(7,)] and "may be stored masked by a rule that is gone" in said
    assert answer(site, "SELECT sum(salary) FROM wages", since=later - timedelta(minutes=1)) == ([(7,)], "")
