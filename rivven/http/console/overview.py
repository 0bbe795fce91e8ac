"""The console's routes that ask every node: the charts of the last hour, and the disks."""

from __future__ import annotations

from rivven.api.permissions import Permission, Reach
from rivven.cluster.node_reports import ReadHistory
from rivven.core.time_slices import current_time_slice
from rivven.http.admin.large_responses import JSON
from rivven.http.admin.routes import AdminRequest, AnyRoute, Raw, Route
from rivven.http.relay.in_process_client import InProcessClient, raise_on_error
from rivven.http.views.responses import answer
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.telemetry.usage_history import FIGURES, NODE, STEP_MS, STEPS, Charts, chart_start_ms
from rivven.types import Operation


def routes(kafka: InProcessClient) -> list[AnyRoute]:

    async def history(call: AdminRequest) -> Raw:
        """Returns the last hour's charts, summed over all nodes. A namespace gets only its own."""
        question = ReadHistory(NODE if call.realm is None else call.realm.number, chart_start_ms(call.now_ms))
        sums: Charts = {name: [None] * STEPS for name in FIGURES}
        replies = await kafka.questions.ask_all(question)
        async for (charts,) in current_time_slice().slices(replies.answers.values(), 1):
            for name in charts.keys() & sums.keys():
                pairs = zip(sums[name], charts[name], strict=True)
                sums[name] = [total if own is None else (total or 0) + own for total, own in pairs]
        return answer(from_ms=question.from_ms, step_ms=STEP_MS, charts=sums, silent=list(replies.missing))

    async def disks(call: AdminRequest) -> Raw:
        async def ask(node: int) -> dict[str, object]:
            request = m.DescribeLogDirsRequest(topics=[])
            (disk,) = raise_on_error(await kafka.send(call, ApiKey.DESCRIBE_LOG_DIRS, request, node)).results
            found = {"node": node, "directory": disk.log_dir, "online": not disk.error_code}
            return found | ({} if disk.error_code else {"total": disk.total_bytes, "free": disk.usable_bytes})

        replies = await kafka.questions.gather(ask)
        return answer(items=list(replies.answers.values()), silent=list(replies.missing))

    describe = Permission(Operation.DESCRIBE)
    return [
        Route("GET", "/history", Reach.NAMESPACE, describe, history, "The last hour", JSON, in_realms=True),
        Route("GET", "/disks", Reach.OPERATOR, describe, disks, "The disk of each node", JSON),
    ]
