"""A tenant with its writers and readers. It knows nothing of what they ought to get."""

from contextlib import ExitStack

import confluent_kafka
from confluent_kafka.schema_registry import Schema, SchemaReference, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

import rivven_client
from rivven.errors import ErrorCode
from rivven.records.batch import iterate_batches
from rivven_client.sync import Producer
from rivven_keys.keyring_file import keyring_at
from tests.conformance.client import Client, fresh, read_all
from tests.generated.canaries import schemas
from tests.generated.canaries.model import AVRO, HEADER, JSON, KEY, PLAIN, PROTOBUF
from tests.shipped.connection import Account
from tests.shipped.records_http import RecordsHttp, once_available, records_of
from tests.shipped.registry import RegistryHttp, confluent_client
from tests.shipped.tenants import make_tenant
from tests.shipped.waiting import until

OWN_HEADER = "trace"
_SDK_FORMATS = {AVRO: rivven_client.Avro, PROTOBUF: rivven_client.Protobuf, JSON: rivven_client.JsonSchema}
_NEEDED = "E42206"


class Site(ExitStack):
    """Topics are in the namespace `prod`, and the namespace `partner` imports them."""

    def __init__(self, broker, directory):
        super().__init__()
        self.broker, self.directory = broker, directory

    def open(self, topics, sealed_fields):
        """`sealed_fields` has pointers by topic. In other topics, values are sealed whole."""
        tenant = make_tenant(self.broker, fresh("shop"), ("prod", "partner"))
        self.account = tenant.account()
        self.login = {**tenant.connection().sdk(), "admin_url": self.broker.admin_url()}
        self.admin = self.enter_context(tenant.admin())
        self.admin.set_compatibility("NONE")
        with tenant.admin("partner") as partner:
            for topic in topics:
                self.admin.create_topic(topic, partitions=1)
                self.admin.export_topic(topic, to=f"{tenant.name}/partner")
                partner.import_topic(f"{tenant.name}/prod/{topic}", alias=topic)
        password = self.admin.api.post("/v1/users", {"name": "analyst"})["password"]
        self.admin.create_role("analyst", {"topic:*": ["consume"]})
        self.admin.api.post("/v1/roles/analyst/members", {"members": ["user:analyst"]})
        self._accounts = {
            "owner": self.account,
            "analyst": Account(f"analyst@{tenant.name}/prod", password),
            "importer": tenant.account("partner"),
        }
        self.readers = {
            name: self.enter_context(Client(self.broker.connection(account=account)))
            for name, account in self._accounts.items()
        }
        self.registry = self.enter_context(RegistryHttp(self.broker, self.account))
        self.producer = self.enter_context(confluent_kafka.Producer(tenant.connection().librdkafka()))
        keyring = keyring_at(self.directory / "keys" / "keyring")
        keyring.create()
        self.payloads = self.enter_context(
            rivven_client.Payloads(keyring, fields=sealed_fields, accept_plain=topics)
        )

    def register(self, version, imported_id=None):
        """Gives the version its id and number."""
        subject, ask = version.subject, self.registry.ask
        members = {"schemaType": subject.topic.format, "references": schemas.references(version)}
        if imported_id is not None:
            assert ask("PUT", f"/mode/{subject}", {"mode": "IMPORT"}, force=True) == {"mode": "IMPORT"}
            members["id"] = imported_id
        version.id = self.registry.register(subject, schemas.schema_text(version), **members)
        assert isinstance(version.id, int), self.registry.message
        if imported_id is not None:
            assert version.id == imported_id
            assert ask("DELETE", f"/mode/{subject}") == {"mode": "IMPORT"}
        version.number = max(self.registry.read(f"/subjects/{subject}/versions"))

    def delete(self, version, permanent):
        """Returns False if a reference or a rule needs the version."""
        path = f"/subjects/{version.subject}/versions/{version.number}"
        answer = self.registry.ask("DELETE", path, permanent=permanent)
        assert answer in (version.number, _NEEDED), (answer, self.registry.message)
        return answer != _NEEDED

    def apply_rules(self, topics):
        documents = [_rule_document(topic, rule) for topic in topics for rule in topic.rules.values()]
        self.admin.apply_data_rules(documents)

    def write_with_confluent(self, record):
        """Returns the offset, or None if a rule has refused the record."""
        topic, reports = record.version.subject.topic.name, []
        value, headers = self._value_and_headers(topic, record)
        key = record.canaries[KEY]
        self.producer.produce(topic, value, key, headers=headers, on_delivery=lambda *at: reports.append(at))
        assert self.producer.flush(120) == 0
        [(error, message)] = reports
        assert error is None or error.code() == confluent_kafka.KafkaError.INVALID_RECORD, error
        return None if error else message.offset()

    def write_over_http(self, record):
        """Returns the offset, or None if a rule has refused the record."""
        topic, key = record.version.subject.topic.name, record.canaries[KEY].encode()
        value, headers = self._value_and_headers(topic, record)
        with RecordsHttp(self.broker, self.account) as http:
            answer = once_available(lambda: http.post_batch(topic, key, value, headers))
        if answer.status == 200:
            return answer.json["offsets"][0]["offset"]
        assert answer.json["error_code"] == 42206, answer.text
        return None

    def _value_and_headers(self, topic, record):
        headers = [(OWN_HEADER, record.canaries[HEADER].encode())]
        value = self._serialize(record, SerializationContext(topic, MessageField.VALUE, headers))
        return self.payloads.seal(topic, value, headers) if record.sealed else (value, headers)

    def _serialize(self, record, context):
        version, subject, value = record.version, record.version.subject, schemas.value_of(record)
        kind = subject.topic.format
        if kind == PLAIN:
            return rivven_client.JSON.dump(value)
        conf = {"auto.register.schemas": False, "use.latest.version": record.named is not version}
        if record.by_guid:
            conf["schema.id.serializer"] = header_schema_id_serializer
        needed = [SchemaReference(**each) for each in schemas.references(version)]
        schema = Schema(schemas.schema_text(version), kind, needed)
        url = f"{self.broker.admin_url()}/registry" + (subject.context and f"/contexts/{subject.context}")
        with confluent_client(self.broker, self.account, url) as client:
            if kind == PROTOBUF:
                return ProtobufSerializer(type(value), client, conf)(value, context)
            if kind == AVRO:
                return AvroSerializer(client, schema, conf=conf)(value, context)
            return JSONSerializer(schema, client, conf=conf)(value, context)

    def write_with_sdk(self, record):
        """Returns the offset, or None if a rule has refused the record."""
        topic, canaries = record.version.subject.topic.name, record.canaries
        sealing = {"payloads": self.payloads} if record.sealed else {}
        headers = [(OWN_HEADER, canaries[HEADER].encode())]
        with Producer(values=_sdk_format(record), **sealing, **self.login) as producer:
            try:
                return producer.send(
                    topic, schemas.value_of(record), key=canaries[KEY], headers=headers
                ).offset
            except rivven_client.Refused as refusal:
                assert refusal.code == "INVALID_RECORD", refusal
                return None

    def fetch(self, reader, topic):
        """All that a reader gets: the bytes of the batches, and their records by offset."""
        client, batches, offset = self.readers[reader], b"", 0

        def ask():
            answer = client.fetch(topic, offset)
            # While the rule engine is busy, clients try again.
            return answer.error_code != ErrorCode.KAFKA_STORAGE_ERROR and answer

        while True:
            answer = until(ask)
            assert answer.error_code == 0, answer
            fetched = bytes(answer.records or b"")
            for _, header in iterate_batches(fetched):
                offset = header.base_offset + header.last_offset_delta + 1
            batches += fetched
            if offset == answer.high_watermark:
                return batches, {record.offset: record for record in read_all(batches)}

    def read_over_http(self, reader, topic):
        with RecordsHttp(self.broker, self._accounts[reader]) as http:
            return [record for page in http.pages(topic) for record in records_of(page)]

    def decoder(self, version):
        """A function that decodes values by their ids, for a consumer that names no context."""
        topic = version.subject.topic
        needed = [schemas.protobuf_class(version)] if topic.format == PROTOBUF else []
        return _SDK_FORMATS[topic.format](*needed).for_topic(topic.name, **self.login).load


def _sdk_format(record):
    version, kind = record.version, record.version.subject.topic.format
    if kind == PLAIN:
        return rivven_client.JSON
    options = {"subject": str(version.subject), "register": False}
    if record.by_guid:
        options["id_in"] = "header"
    if kind == PROTOBUF:
        return rivven_client.Protobuf(schemas.protobuf_class(version), **options)
    if version.contact:
        options["references"] = {version.contact.subject.name: schemas.schema_text(version.contact)}
    return _SDK_FORMATS[kind](schemas.schema_text(version), **options)


def _rule_document(topic, rule):
    config = {} if rule.context is None else {"subjects": [f":{rule.context or '.'}:"]}
    if rule.kind != "validate":
        config |= {"when": rule.kind, "key": "clear" if rule.keeps_key else "token", "headers": []}
        config |= {"fields": list(rule.fields), "tags": [schemas.TAG] if rule.by_tag else []}
    kind = "Validate" if rule.kind == "validate" else "MaskField"
    return {"name": f"{topic.name}-{rule.kind}", "topics": [topic.name], "type": kind, "config": config}
