"""The metrics listener of a machine: it asks all processes at each request, and joins their answers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from rivven.app.processes.child_handle import Process
from rivven.http.metrics_application import Application, Receive, Scope, Send
from rivven.http.metrics_exposition import render_for_accept
from rivven.http.metrics_server import MetricsListener


class _Answers(Collector):
    """Each process's answer to one health or metrics query; None for a process that did not answer."""

    def __init__(self, answers: Mapping[Process, Any], serving: bool) -> None:
        self._answers = answers
        self._serving = serving

    def collect(self) -> list[Metric]:
        up = GaugeMetricFamily("rivven_process_up", "Whether the process answers.", labels=["node_id"])
        restarts = CounterMetricFamily(
            "rivven_process_restarts", "Starts after its first.", labels=["node_id"]
        )
        families: dict[str, Metric] = {}
        for process, answer in self._answers.items():
            node_id = str(process.node_id)
            up.add_metric([node_id], answer is not None)
            restarts.add_metric([node_id], process.restarts)
            for name, text, kind, samples in answer or ():
                family = families.setdefault(name, Metric(name, text, kind))
                for sample, labels, value in samples:
                    family.add_sample(sample, labels | {"node_id": node_id}, value)
        return [up, restarts, *families.values()]

    def health(self) -> dict[str, object]:
        given = list(filter(None, self._answers.values()))
        down = [process.node_id for process, answer in self._answers.items() if answer is None]
        return {
            "healthy": not down and all(answer["healthy"] for answer in given),
            "directory_online": all(answer["directory_online"] for answer in given),
            "offline_partitions": sum(answer["offline_partitions"] for answer in given),
            "processes_down": down,
        }

    def live(self) -> bool:
        """Whether the machine passes the liveness probe: False if a serving process hangs or is not live.

        Ended and starting processes are ignored.
        """
        return all(
            answer["live"] if answer else not process.facts for process, answer in self._answers.items()
        )

    def ready(self) -> bool:
        return self._serving and all(answer and answer["ready"] for answer in self._answers.values())


class MachineMetrics(MetricsListener):
    """Serves the merged metrics and probes of `processes`, which returns those that should be serving."""

    def __init__(
        self, bind: str, processes: Callable[[], list[Process]], serving: Callable[[], bool]
    ) -> None:
        super().__init__(bind)
        self._processes = processes
        self._is_serving = serving

    def _build(self) -> object:
        return self._handle_request

    async def _handle_request(self, scope: Scope, receive: Receive, send: Send) -> None:
        question, processes = "metrics" if scope["path"] == "/metrics" else "health", self._processes()
        said = await asyncio.gather(*(process.ask(question) for process in processes))
        answers = _Answers(dict(zip(processes, said, strict=True)), self._is_serving())
        application = Application(
            lambda accept: render_for_accept(answers, accept), answers.health, answers.ready, answers.live
        )
        await application(scope, receive, send)
