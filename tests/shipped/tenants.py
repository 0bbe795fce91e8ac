"""Tenants on a shipped broker. For a cluster, pass any of its nodes."""

from __future__ import annotations

import re
from dataclasses import dataclass

import yaml

from rivven_client.admin.http import AdminApi, path
from rivven_client.profile import Profile
from rivven_client.sync import Admin
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.command import execute
from tests.shipped.connection import Account, Connection


def api_of(broker, account=None, token="") -> AdminApi:
    """The Admin API, as the operator unless said otherwise. Refusals raise ClientFailed."""
    account = account or broker.admin
    settings = {"ssl.ca.location": str(broker.pki.ca)}
    settings |= {"sasl.username": account.user, "sasl.password": account.password}
    return AdminApi(Profile("test", settings, broker.admin_url(), token), 60)


def admin_of(broker, account=None) -> Admin:
    """The SDK, as the operator unless said otherwise. Close it."""
    login = broker.connection().as_user(account or broker.admin).sdk()
    return Admin(**login, admin_url=broker.admin_url(), timeout_s=60)


def rivven_as(broker, account, *words, **options):
    """Run the command line with that account, or with None as the operator."""
    settings = broker.connection(account=account).librdkafka_file(broker.directory / "command.properties")
    command = [RIVVEN, "--command-config", settings, "--admin-url", broker.admin_url(), "--timeout", "60"]
    return execute([*command, *words], timeout=120, **options)


def acting_in(realm: str) -> str:
    """The line with which a command names the tenant or namespace that it changes."""
    return f"rivven: acting in the {'namespace' if '/' in realm else 'whole tenant'} {realm}\n"


def without_acting_line(errors: str) -> str:
    """A command's standard error without the line of `acting_in`, for tests that also run in the root."""
    return re.sub(r"(?m)^rivven: acting in the .*\n", "", errors, count=1)


@dataclass
class ShippedTenant:
    """A tenant and its first administrator. With `namespace=None` the login is for the tenant's routes."""

    broker: ShippedBroker
    name: str
    user: str
    password: str

    def account(self, namespace="prod") -> Account:
        return Account(f"{self.user}@{self.name}" + (f"/{namespace}" if namespace else ""), self.password)

    def connection(self, namespace="prod", protocol="sasl_ssl") -> Connection:
        return self.broker.connection(protocol, self.account(namespace))

    def api(self, namespace="prod") -> AdminApi:
        return api_of(self.broker, self.account(namespace))

    def admin(self, namespace="prod") -> Admin:
        return admin_of(self.broker, self.account(namespace))

    def rivven(self, *words, namespace="prod", **options):
        return rivven_as(self.broker, self.account(namespace), *words, **options)


def make_tenant(broker, name, namespaces=("prod",), *, admin="alice", **body) -> ShippedTenant:
    """`body` goes into POST /v1/tenants, as `quotas={"topics": 2}`. `namespaces` may map names to quotas."""
    api = api_of(broker)
    made = api.post(path("tenants"), {"name": name, "admin": admin, **body})
    for namespace in namespaces:
        quotas = namespaces[namespace] if isinstance(namespaces, dict) else {}
        api.post(path("tenants", name, "namespaces"), {"name": namespace, "quotas": quotas})
    return ShippedTenant(broker, name, admin, made["password"] or body["password"])


def bind_to_namespace(broker, realm="acme/prod"):
    """Before a start: all Kafka listeners lead into this namespace, where users keep their plain names."""
    listeners = yaml.safe_load(broker.config_path.read_text())["listeners"]
    broker.change(listeners=[listener | {"namespace": realm} for listener in listeners])


def enter_namespace(broker, realm="acme/prod"):
    """After the start: make the namespace, and let `broker.admin` be its administrator."""
    tenant, _, namespace = realm.partition("/")
    broker.admin = make_tenant(broker, tenant, (namespace,), admin=broker.admin.user).account(namespace)
