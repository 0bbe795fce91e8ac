"""The schema registry's slow dependencies: its worker processes, and metadata catch-up with other nodes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import TYPE_CHECKING, Any

from rivven.cluster.metadata.read_barrier import CatchUp
from rivven.cluster.metadata.registry.records import RegistryCommand, RegistryRefusal
from rivven.cluster.metadata.service import MetadataService
from rivven.errors import RivvenError
from rivven.http.admin.routes import AdminRequest
from rivven.rules.weakened_masks import SchemaVerdict
from rivven.workers.jobs import JobTooLong, WorkerFailed, WorkersBusy
from rivven.workers.pool import WorkerPool

if TYPE_CHECKING:
    from rivven.cluster.peer_interfaces import Membership

SchemaReview = Callable[[AdminRequest, RegistryCommand[Any], Collection[str]], Awaitable[SchemaVerdict]]
"""Judges a change against the data rules, given the masks that it is meant to lift."""

SCHEMA_PROCESSES_MAX = 2
"""The worker processes that parse and compare schemas. One principal can occupy only one of them.

Pool (Schema registry): processes that parse and compare schemas. Refusal: the request waits. Share: round
robin. Kept in: features.registry.backend.
"""

SCHEMA_SECONDS_MAX = 15.0
"""The time limit for parsing one schema, or for comparing two.

Limit (Schema registry): time to parse or compare a schema, in seconds. Refusal: 42209.
"""

PATIENCE_SECONDS = 2.0
"""How long a read waits for a metadata catch-up before it uses this node's possibly stale state."""

_ELECTION_SECONDS = 10.0


class RegistryBackend:
    """Runs the schema registry's slow work: parsing and comparing schemas in worker processes, and catching
    up with the cluster's metadata. It is used on the event loop, but may be constructed on a thread.
    `membership` is None on a single node.
    """

    def __init__(
        self,
        metadata: MetadataService,
        membership: Membership | None,
        start_failed: Callable[[], None],
        review: SchemaReview,
    ) -> None:
        self.metadata = metadata
        self.review = review
        self._membership = membership
        # The registry has its own processes, because they run under a cap on memory.
        self._workers = WorkerPool(
            SCHEMA_PROCESSES_MAX, job_seconds_max=SCHEMA_SECONDS_MAX, start_failed=start_failed
        )
        self._catching_up = CatchUp(metadata)

    async def close(self) -> None:
        await self._workers.close()

    async def work(self, job: str, *arguments: Any) -> Any:
        """Runs a job of `schemas.jobs` in a worker, and returns its result. Raises RegistryRefusal."""
        try:
            code, value = await self._workers.run(job, *arguments)
        except JobTooLong:
            raise RegistryRefusal(42209, f"The schema takes more than {SCHEMA_SECONDS_MAX:g} s") from None
        except WorkersBusy:
            raise RegistryRefusal(42901, "Too many of your schemas wait to be parsed") from None
        except WorkerFailed as error:
            raise RegistryRefusal(50001, f"The schema could not be examined: {error.message}") from None
        if code:
            raise RegistryRefusal(code, value)
        return value

    async def try_to_catch_up(self, seconds: float = PATIENCE_SECONDS) -> bool:
        """Waits up to `seconds` for all earlier metadata commits. Returns whether this node has them."""
        if self._membership is not None and self._membership.cut_off:
            return False
        try:
            await self._catching_up.wait(seconds)
        except TimeoutError, RivvenError:
            return False
        return True

    async def catch_up(self) -> None:
        """Like `try_to_catch_up`, but waits out a controller election. Raises RegistryRefusal."""
        if not await self.try_to_catch_up(_ELECTION_SECONDS):
            raise RegistryRefusal(
                50003, "This node has no quorum, and may have missed changes; ask another node"
            )
