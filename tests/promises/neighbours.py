"""A shipped broker that is cheap to use, and an administrator's connections to one of its realms."""

from contextlib import ExitStack, contextmanager
from dataclasses import replace

from tests.conformance.client import Client, fresh
from tests.conformance.web import web_of
from tests.shipped.broker import NO_RETENTION_CHECK, ShippedBroker
from tests.shipped.connection import Account

PLAIN = "sasl_plaintext"
SETTINGS = NO_RETENTION_CHECK | {
    "auto.create.topics.enable": True,
    "connection.failed.authentication.delay.ms": 0,
    "connections.max.reauth.ms": 3_600_000,
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
}
AUTH = {"scram": {"iterations": 4096}}


def small_broker(directory, **extra):
    extra = {"auth": AUTH} | extra
    return ShippedBroker(directory, settings=SETTINGS, protocols=("sasl_ssl", PLAIN), extra=extra)


class Caller:
    """One user's Kafka connection and HTTP client. Closing it also closes the users that it has made."""

    def __init__(self, broker, account):
        self.broker, self.account, self._stack = broker, account, ExitStack()
        self.name, _, self.realm = account.user.partition("@")
        self.kafka = self._stack.enter_context(self.connect())
        self.web = web_of(broker).as_user(account)

    def close(self):
        self._stack.close()

    def connect(self):
        return Client(self.broker.connection(PLAIN, self.account))

    def do(self, method, path, body=None):
        answer = self.web.ask(method, path, body)
        assert answer.status < 300, answer.text
        return answer.json

    def new_user(self, *acls):
        """A user of the same realm. Each ACL is an operation, a resource type and a name."""
        account = self.kafka.create_user()
        for acl in acls:
            self.kafka.allow(account.user, *acl)
        if self.realm:
            account = replace(account, user=f"{account.user}@{self.realm}")
        user = Caller(self.broker, account)
        self._stack.callback(user.close)
        return user

    def allow_bridge(self, **terms):
        """Consents to a bridge for all topics, and returns how that bridge connects."""
        made = self.do("POST", "/v1/bridge-consents", {"name": fresh(), "topics": ["*"], **terms})
        account = Account(f"rivven-token:{made['token_id']}", made["kafka_password"])
        return self.broker.connection("sasl_ssl", account)

    def share(self, topic, importer):
        """Exports the topic, and returns the alias under which it is imported."""
        self.do("POST", "/v1/exports", {"topic": topic, "to": importer.realm})
        wanted = {"source": f"{self.realm}/{topic}", "alias": f"{topic}-imported"}
        return importer.do("POST", "/v1/imports", wanted)["alias"]


@contextmanager
def callers(broker, *accounts):
    """A `Caller` for each account, by its realm."""
    with ExitStack() as stack:
        made = {}
        for account in accounts:
            caller = Caller(broker, account)
            stack.callback(caller.close)
            made[caller.realm] = caller
        yield made
