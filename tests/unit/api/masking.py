"""A fetch handler whose topics have masks."""

from types import SimpleNamespace

from rivven.cluster.metadata.image import MetadataImage
from rivven.features.data_rules.enforcer import Enforcer
from rivven.features.data_rules.outcome_counts import Reports
from rivven.features.data_rules.rule_engine_jobs import _runners
from rivven.features.data_rules.topic_rules import TopicRules
from rivven.rights.authorizer import Decision
from rivven.rules.rule import DataRule, MaskField
from rivven.telemetry import Metrics
from rivven.types import Operation
from rivven.workers.jobs import decode_exception, job_request, unframe
from rivven.workers.process import run_job
from tests.conformance.client import read_all
from tests.unit.api.fetching import Fetched
from tests.unit.api.requests import context, fetch
from tests.unit.cluster.data_plane import append

CARDS = DataRule("cards", ("*",), MaskField(fields=("card",)))


class Site(Fetched):
    """A fetch handler whose topics have `rules`. It is also the authorizer, the workers and the metadata."""

    def __init__(self):
        super().__init__()
        _runners.clear()
        self.rules, self.unmasks, self.jobs, self.events = {}, False, [], []
        self.before_job = self.on_catch_up = lambda: None
        self.image = MetadataImage()
        secret = SimpleNamespace(ready=b"s" * 32)
        self.enforcer = Enforcer(
            self,
            self,
            secret,
            Reports(SimpleNamespace(event=self.events.append), Metrics(), self.plane.clock),
        )
        self.handles = self.handler.handles
        self.handles.rules_of = lambda name, *_: (
            self.rules.get(name) and TopicRules(self.enforcer, name, [CARDS])
        )

    def authorize(self, _subject, actions):
        allowed = [self.unmasks or action.operation is not Operation.UNMASK for action in actions]
        return [Decision.allow("yes") if each else Decision.deny("no") for each in allowed]

    async def run(self, name, *arguments):
        self.jobs.append(name)
        self.before_job()
        succeeded, value = unframe(run_job(job_request(name, arguments)[4:])[4:])
        if not succeeded:
            raise decode_exception(*value)
        return value

    async def submit(self, _command):
        self.on_catch_up()

    async def topic(self, name, *values, masked=True):
        partition = await self.plane.partition(name)
        self.rules[name] = masked or None
        for value in values:
            append(partition, value)
        await self.plane.settle()

    async def read(self, *names, offset=0):
        """The error and the values of each topic."""
        request, self.context = fetch(names[0], offset), context(12, self)
        request.topics = [fetch(name, offset).topics[0] for name in names]
        answer = await self.handler.fetch(self.context, request)
        entries = [topic.partitions[0] for topic in answer.responses]
        assert (
            self.budget.used_bytes
            == self.counted[-1]
            == sum(len(part) for e in entries for part in e.records)
        )
        self.context.lease.release()
        return [(e.error_code, [each.value for each in read_all(b"".join(e.records))]) for e in entries]
