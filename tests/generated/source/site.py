"""A database, a broker, a runner and sinks, from the outside. It knows nothing of what the sinks must get."""

from contextlib import ExitStack, closing

from confluent_kafka import OFFSET_BEGINNING, Consumer, IsolationLevel, KafkaError, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    OffsetSpec,
)

from tests.cli.in_process import QUICK_LOGINS
from tests.connect.postgres import Postgres
from tests.features.transforms.runners import Runner, is_running
from tests.generated.source.model import Copy, json_form
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.tenants import admin_of, api_of
from tests.shipped.waiting import until

SOURCE = DATABASE = "shop"
PATIENCE_S = 120
_SETTINGS = {
    "num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
    "log.retention.check.interval.ms": 200,
    "log.cleaner.backoff.ms": 500,
}
_COLUMNS = """select attname, format_type(atttypid, atttypmod) from pg_attribute
where attrelid = %s::regclass and attnum > 0 and not attisdropped order by attnum"""


class Sink:
    """Applies a topic to a copy, from the topic's beginning."""

    def __init__(self, settings, topic, partitions, copy):
        self.copy = copy
        self.reached = dict.fromkeys(range(partitions), 0)
        self._consumer = Consumer(
            settings
            | {
                "group.id": "unused",
                "enable.auto.commit": False,
                "enable.partition.eof": True,
                "isolation.level": "read_committed",
                "auto.offset.reset": "earliest",
                "fetch.wait.max.ms": 200,
                "topic.metadata.refresh.interval.ms": 500,
            }
        )
        self._consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in self.reached])

    def read(self):
        while messages := self._consumer.consume(1000, 0):
            for message in messages:
                if (error := message.error()) is None:
                    self.copy.apply(message.key(), message.value())
                elif error.code() == KafkaError._PARTITION_EOF:
                    self.reached[message.partition()] = message.offset()
        return self.copy

    def close(self):
        self._consumer.close()


class Site(ExitStack):
    """The runner has the permissions that the guide lists. The sinks may unmask."""

    def __init__(self, directory, *, version_18=False):
        super().__init__()
        self.directory, self.database = directory, DATABASE
        self.postgres = Postgres(version_18=version_18, timezone="UTC")
        self.broker = ShippedBroker(directory / "broker", settings=_SETTINGS, extra=QUICK_LOGINS)
        self.runner, self.running = None, False
        self.first_line = 0
        """Where the lines of the running runner, or else of the next one, begin in the log."""
        self.followers, self._partitions = {}, {}

    def open(self, prefix):
        self.enter_context(self.postgres)
        self.postgres.execute(f"create database {self.database}")
        self.enter_context(self.broker.unharmed())
        self._account = self._user(
            "runner",
            {
                f"topic:{prefix}.*": ["create", "produce", "consume", "DESCRIBE_CONFIGS"],
                f"topic:connect.{SOURCE}.position": ["create", "produce", "consume"],
                f"transactional-id:connect.{SOURCE}": ["produce"],
            },
        )
        reader = self._user("sink", {"topic:*": ["consume"], "group:*": ["consume"], "rule:*": ["unmask"]})
        quick = {"reconnect.backoff.max.ms": 500, "log_level": 0}
        self._reader = self.broker.connection(account=reader).librdkafka() | quick
        self._admin = self.enter_context(AdminClient(self.broker.connection().librdkafka() | quick))
        self.callback(lambda: [sink.close() for sink in self.followers.values()])
        self.callback(lambda: self.running and self.stop_source(kill=True))

    def _user(self, name, permissions):
        password = api_of(self.broker).post("/v1/users", {"name": name})["password"]
        self.grant(name, name, permissions)
        return Account(name, password)

    def grant(self, user, role, permissions):
        with admin_of(self.broker) as admin:
            admin.create_role(role, permissions)
            admin.api.post(f"/v1/roles/{role}/members", {"members": [f"user:{user}"]})

    def add_rule(self, rule):
        with admin_of(self.broker) as admin:
            admin.add_data_rules([rule])

    def sql(self, statement, parameters=None):
        return self.postgres.execute(statement, parameters, database=self.database)

    def rows(self, table):
        """The truth: each row of the table, with its values in their JSON forms."""
        with closing(self.postgres.connect(self.database)) as connection, connection.cursor() as cursor:
            cursor.execute(_COLUMNS, [table.sql])
            kinds = dict(cursor.fetchall())
            cursor.execute(f"select * from {table.sql}")
            return [dict(zip(kinds, map(json_form, row, kinds.values()), strict=True)) for row in cursor]

    def start_source(self, config, mask):
        source = {"connector": "postgres-cdc", "config": self.postgres.source_config(self.database, ["*"])}
        source["config"] |= config
        if mask.fields:
            secret = self.directory / "token.key"
            secret.touch(0o600)
            secret.write_text(f"{mask.secret} is the number of this secret for tokens")
            masking = {"fields": mask.fields, "key": mask.key, "token_key": f"file:{secret}"}
            if mask.domain:
                masking["token_domain"] = mask.domain
            source["transforms"] = [{"type": "MaskField", "config": masking}]
        self.runner = Runner(
            self.broker,
            self.directory / "runner",
            account=self._account,
            program=self.broker.program,
            sources={SOURCE: source},
        )
        self.runner.start()
        self.running = True
        # Before that, a signal finds no handler.
        self.runner.until(lambda: any("a source starts" in each for each in self.log()[self.first_line :]))

    def stop_source(self, *, kill=False):
        child = self.runner.children(SOURCE)[-1]
        if kill:
            self.runner.kill()
        else:
            assert self.runner.stop() == 0, self.runner.logged()
        self.running = False
        self.runner.until(lambda: not is_running(child))
        self.first_line = len(self.log())

    def log(self):
        """The whole lines that all runners have logged."""
        return self.runner.logged().split("\n")[:-1] if self.runner and self.runner.log.exists() else []

    def forget_position(self, database):
        """The steps of "Start over" in the guide. The database gets this name."""
        connected = "select 1 from pg_stat_activity where application_name = 'rivven-connect'"
        until(lambda: not self.postgres.execute(connected))
        self.sql("select pg_drop_replication_slot(slot_name) from pg_replication_slots")
        self.delete_topic(f"connect.{SOURCE}.position")
        if database != self.database:
            self.postgres.execute(f"alter database {self.database} rename to {database}")
            self.database = database

    def sink(self, topic, copy=None):
        return Sink(self._reader, topic, self._partitions.get(topic, 1), copy or Copy())

    def follow(self, topic, copy=None):
        """Starts the topic's follower at the beginning, with an empty copy unless it is given one."""
        if topic in self.followers:
            self.followers.pop(topic).close()
        self.followers[topic] = self.sink(topic, copy)

    def create_topic(self, topic, partitions, settings):
        self._admin.create_topics([NewTopic(topic, partitions, config=settings)])[topic].result()
        self._partitions[topic] = partitions

    def delete_topic(self, topic):
        """Its follower keeps its copy, and goes on with the next topic of that name."""
        if follower := self.followers.get(topic):
            self._catch_up(topic)
            self.followers.pop(topic).close()
        self._admin.delete_topics([topic])[topic].result()
        self._partitions.pop(topic, None)
        if follower:
            self.follow(topic, follower.copy)

    def retention(self, topic):
        """The topic's `retention.ms`, or None if its records never expire."""
        resource = ConfigResource("topic", topic)
        settings = self._admin.describe_configs([resource])[resource].result()
        retention = settings["retention.ms"].value
        return retention if retention != "-1" and "delete" in settings["cleanup.policy"].value else None

    def expire(self, topic):
        """Removes all that the follower has read, as the topic's retention would after its time."""
        ends = self._catch_up(topic)
        if self.running:  # Retention could take a record that the follower has yet to read.
            places = [TopicPartition(topic, number, end) for number, end in ends.items()]
            for deletion in self._admin.delete_records(places).values():
                deletion.result()
            return
        retention = self.retention(topic)
        self._set_retention(topic, "1")
        until(
            lambda: all(start >= ends[n] for n, start in self._offsets(topic, OffsetSpec.earliest()).items())
        )
        self._set_retention(topic, retention)

    def _set_retention(self, topic, value):
        entry = ConfigEntry("retention.ms", value, incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", topic, incremental_configs=[entry])
        self._admin.incremental_alter_configs([resource])[resource].result()

    def _catch_up(self, topic):
        follower, ends = self.followers[topic], self._offsets(topic, OffsetSpec.latest())
        until(lambda: follower.read() and all(follower.reached[n] >= end for n, end in ends.items()))
        return ends

    def _offsets(self, topic, spec):
        asked = {TopicPartition(topic, number): spec for number in range(self._partitions.get(topic, 1))}
        answers = self._admin.list_offsets(asked, isolation_level=IsolationLevel.READ_COMMITTED)
        return {place.partition: answer.result().offset for place, answer in answers.items()}
