"""What rules on data cost a Produce, and what it answers while the engine cannot work."""

from types import SimpleNamespace

from rivven.cluster.metadata.image import MetadataImage
from rivven.errors import ErrorCode as E
from rivven.features.data_rules.enforcer import Enforcer
from rivven.features.data_rules.outcome_counts import Reports
from rivven.features.data_rules.topic_rules import TopicRules
from rivven.protocol.api import ApiKey
from rivven.records.batch import Record, build_batch
from rivven.records.compression import CODECS
from rivven.records.record_checks import has_native_checks
from rivven.rules.rule import DataRule, MaskField, Validate
from rivven.telemetry import Metrics
from rivven.workers.jobs import WorkersBusy
from rivven.workers.registry import find_job
from tests.unit.cluster.data_plane import NOW_MS
from tests.unit.server.prepared import calls_of_a_repeated_produce, nodes, produce_frame  # noqa: F401


class Workers:
    """Runs the jobs here, unless it is busy."""

    busy = True

    async def run(self, name, *arguments):
        if self.busy:
            raise WorkersBusy("too many jobs wait")
        return find_job(name)(*arguments)


def cover(node, config, workers=None):
    enforcer = Enforcer(
        SimpleNamespace(image=MetadataImage()), workers, None, Reports(None, Metrics(), node.plane.clock)
    )
    node.handles.rules_of = lambda topic, _reader: TopicRules(
        enforcer, topic, [DataRule("r", ("t",), config)]
    )


async def test_produce_makes_no_data_rule_call_when_there_is_no_rule_on_write(nodes):  # noqa: F811
    plain, masked_on_read = await nodes(), await nodes()
    cover(masked_on_read, MaskField(fields=("card",)))
    calls = await calls_of_a_repeated_produce(plain)
    assert not [name for name in calls if "rule" in name.lower()]
    of_handle = {name.partition(".")[2] for name in calls if name.startswith("TopicHandle.")}
    in_python = set() if has_native_checks() else {"_validate_batch", "_check_unusual_batch"}
    assert of_handle == {"check", "append_all", "append", "_await_commit", "_count_appended", *in_python}
    assert await calls_of_a_repeated_produce(masked_on_read) == calls


async def test_produce_gets_a_retriable_error_and_stores_nothing_while_data_rule_workers_are_busy(nodes):  # noqa: F811
    node, workers = await nodes(), Workers()
    cover(node, Validate(), workers)
    batch = bytes(build_batch([Record(0, NOW_MS, None, b"{}", [])], codec=CODECS["gzip"]))
    for number, code in enumerate((E.KAFKA_STORAGE_ERROR, E.NONE)):
        node.send(produce_frame(9, batch, number))
        [topic] = (await node.answer(ApiKey.PRODUCE, 9)).responses
        assert (topic.partition_responses[0].error_code, node.partition.log_end_offset) == (code, number)
        workers.busy = False
