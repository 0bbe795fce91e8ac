"""The two kinds of a bridge's source. Each has a user for the bridge, whose permissions can be taken away."""

from __future__ import annotations

from contextlib import closing
from types import SimpleNamespace

from confluent_kafka import Consumer, KafkaException, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

from tests.features.bridges.sites import SECONDS, Site
from tests.shipped.apache_kafka import ACCOUNT
from tests.shipped.connection import Account, Connection
from tests.shipped.registry import user_with


class Source(Site):
    """`registry` is the broker whose registry the application uses, and `user` is the bridge's."""

    def __init__(self, served, registry, user):
        super().__init__(served)
        self.registry, self.user = registry, user

    def commit(self, group, topic, offset, partition=0):
        """Commits as a consumer does, which waits while Kafka loads the group's coordinator."""
        with closing(Consumer(self.settings(group_id=group, enable_auto_commit=False))) as consumer:
            self.until(lambda: _has_committed(consumer, TopicPartition(topic, partition, offset)))

    def deny(self, kind, name):
        self.admin_call("create_acls", [AclBinding(*self._rule(kind, name, "all", "deny"))])

    def lift_denial(self, kind, name):
        self.admin_call("delete_acls", [AclBindingFilter(*self._rule(kind, name, "all", "deny"))])

    def _rule(self, kind, name, operation, permission):
        return kind, name, "literal", f"User:{self.user.user}", "*", operation, permission


def _has_committed(consumer, position):
    try:
        consumer.commit(offsets=[position], asynchronous=False)
    except KafkaException:
        return False
    return True


class RivvenSource(Source):
    has_registry = True

    def __init__(self, broker):
        reading = ["consume", "describe_configs"]
        rights = {
            "cluster": ["alter", "describe"],
            "topic:*": reading,
            "group:*": ["describe", "describe_configs"],
        }
        super().__init__(broker, broker, user_with(broker, rights))

    def connect_bridge(self):
        return Site(self.served, self.user).allow("target", ["*"])

    def restart(self):
        self.served.restart()


class KafkaSource(Source):
    """Its application uses the registry of a third broker, which the bridge does not know."""

    has_registry = False

    def __init__(self, kafka, ca, registry):
        def connection(_listener="sasl_ssl", account=None):
            return Connection(kafka.secure_addresses[1], ca, account or ACCOUNT)

        served = SimpleNamespace(connection=connection, tail=str)
        super().__init__(served, registry, Account("bridge", "any-other-password"))
        self._kafka = kafka

    def connect_bridge(self):
        rounds = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096)
        user = UserScramCredentialUpsertion(self.user.user, rounds, self.user.password.encode())
        self.admin_call("alter_user_scram_credentials", [user])
        rules = [("topic", "*", "read"), ("topic", "*", "describe_configs"), ("group", "*", "describe")]
        self.admin_call("create_acls", [AclBinding(*self._rule(*rule, "allow")) for rule in rules])
        return self.served.connection(account=self.user)

    def committed(self, group):
        """Kafka may still be loading the group. A consumer waits for that, but an admin client fails."""
        with closing(Consumer(self.settings(group_id=group))) as consumer:
            consumer.committed([TopicPartition("any", 0)], SECONDS)
        return super().committed(group)

    def restart(self):
        self._kafka.kill(1)
        self._kafka.start(1)
