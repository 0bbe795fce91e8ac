"""The seam to an object store. Keys are relative to the configured prefix."""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar, NamedTuple, Protocol

from rivven.errors import StorageFailed

Body = bytes | bytearray | memoryview


class BucketError(StorageFailed):
    """A call that did not succeed. Clients see KAFKA_STORAGE_ERROR, and try again."""

    reason: ClassVar[str] = "unreachable"
    """The label of the fault in `rivven_remote_faults`."""


class NoVerdict(BucketError):
    """No verdict came, so a write may have arrived, or may still arrive later."""


class Conflict(BucketError):
    """The condition of a write does not hold. An earlier attempt of the same call may be the cause."""

    reason = "conflict"


class Denied(BucketError):
    """The server refuses the credentials or the operation."""

    reason = "denied"


class NoBucket(Denied):
    """The bucket does not exist, or lies in another region."""

    reason = "no_bucket"


class WrongRegion(BucketError):
    """The bucket says that it lies elsewhere than the configuration does."""

    reason = "wrong_region"


class Redirected(WrongRegion):
    """A write was not sent on to the region to which the server redirects."""

    def __init__(self, region: str) -> None:
        super().__init__(f"the server redirects to {region}, which is not storage.remote.region")
        self.region = region


class NoConditions(BucketError):
    """The server ignores or refuses conditional writes."""

    reason = "conditions_ignored"


class Missing(BucketError):
    """There is no object with this key."""

    reason = "missing_object"


class Altered(BucketError):
    """An object is not what was written. Its reader raises this, because a bucket cannot tell."""

    reason = "altered_object"


class Got(NamedTuple):
    data: bytes
    etag: str


class Listed(NamedTuple):
    key: str
    size: int
    modified_ms: int


class Bucket(Protocol):
    """Every call has a time limit, retries what may pass, and raises only a `BucketError`."""

    async def put(
        self, key: str, body: Body | Sequence[Body], *, if_match: str | None = None, if_absent: bool = False
    ) -> str:
        """Write an object, whole or not at all, and return its ETag. The parts of a body are not joined."""

    async def get(self, key: str, start: int = 0, length: int | None = None) -> Got:
        """Read an object or a range of it. A range that passes the end gets what there is, or nothing."""

    async def read_into(self, key: str, start: int, buffer: memoryview) -> int:
        """Like `get` of as many bytes as the buffer has. Returns how many there were."""

    async def list(self, prefix: str, *, shallow: bool = False) -> Sequence[Listed]:
        """All objects whose keys begin with `prefix`, sorted by key. `shallow` skips those in folders."""

    async def folders(self, prefix: str) -> Sequence[str]:
        """The names between `prefix` and the next slash, sorted. Some servers also name empty folders."""

    async def delete(self, keys: Sequence[str]) -> None:
        """Delete any number of objects. A key without an object is no error."""

    async def location(self) -> str | None:
        """The region that the server names for the bucket, or None if it names none or refuses to."""
