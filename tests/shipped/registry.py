"""The schema registry of a shipped broker, over plain HTTP and through Confluent's client."""

import json

import httpx

from tests.conformance.client import fresh
from tests.shipped.connection import Account
from tests.shipped.pki import https_context
from tests.shipped.tenants import admin_of


def record(*fields, name="Order"):
    """An Avro record. A field is a name, which makes it a text without a default, or its whole JSON."""
    listed = [{"name": each, "type": "string"} if isinstance(each, str) else each for each in fields]
    return json.dumps({"type": "record", "name": name, "fields": listed})


class RegistryHttp(httpx.Client):
    """As the operator unless said otherwise. Close it."""

    def __init__(self, broker, account=None, url=None, **options):
        account = account or broker.admin
        options.setdefault("auth", (account.user, account.password))
        options.setdefault("verify", https_context(broker.pki.ca))
        super().__init__(
            base_url=url or f"{broker.admin_url()}/registry", timeout=60, trust_env=False, **options
        )

    def ask(self, method, path, body=None, **query):
        """The answer's JSON, or the `error_code` of a refusal as a text such as "E40401"."""
        answer = self.request(method, path, json=body, params=query)
        if answer.status_code == 204:
            return None
        assert answer.headers["content-type"] == "application/vnd.schemaregistry.v1+json"
        document = answer.json()
        if answer.status_code == 200:
            return document
        assert set(document) == {"error_code", "message"}
        assert str(document["error_code"]).startswith(str(answer.status_code))
        self.message = document["message"]
        return f"E{document['error_code']}"

    def read(self, path, **query):
        return self.ask("GET", path, **query)

    def register(self, subject, schema, **members):
        """The id, or the refusal."""
        answer = self.ask("POST", f"/subjects/{subject}/versions", {"schema": schema, **members})
        return answer if isinstance(answer, str) else answer["id"]

    def import_schema(self, subject, schema, schema_id, **members):
        """Registers a schema under a chosen id. The whole answer, or the refusal."""
        assert self.ask("PUT", f"/mode/{subject}", {"mode": "IMPORT"}, force=True) == {"mode": "IMPORT"}
        answer = self.ask(
            "POST", f"/subjects/{subject}/versions", {"schema": schema, "id": schema_id, **members}
        )
        self.delete(f"/mode/{subject}").raise_for_status()
        return answer


def confluent_client(broker, account=None, url=None):
    from confluent_kafka.schema_registry import SchemaRegistryClient

    account = account or broker.admin
    return SchemaRegistryClient(
        {
            "url": url or f"{broker.admin_url()}/registry",
            "basic.auth.user.info": f"{account.user}:{account.password}",
            "ssl.ca.location": str(broker.pki.ca),
            "timeout": 60,
        }
    )


def user_with(broker, permissions):
    """A new user of the root with a role of these permissions, such as `{"topic:orders": ["consume"]}`."""
    name = fresh("u")
    with admin_of(broker) as admin:
        password = admin.api.post("/v1/users", {"name": name})["password"]
        admin.create_role(name, permissions)
        admin.api.post(f"/v1/roles/{name}/members", {"members": [f"user:{name}"]})
    return Account(name, password)
