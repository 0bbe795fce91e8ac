"""Runs the jobs of compaction in the test's own process."""

from typing import Any

from rivven.workers.registry import find_job


class InlineWorkers:
    """Jobs run here; `fail_with` makes the next clean job fail."""

    def __init__(self) -> None:
        self.names: list[str] = []
        self.fail_with: Exception | None = None

    async def run(self, name: str, *args: Any) -> Any:
        self.names.append(name)
        if name == "compaction_clean" and self.fail_with is not None:
            error, self.fail_with = self.fail_with, None
            raise error
        return find_job(name)(*args)
