"""Kafka error codes and the failures bound to them.

Expected alternatives are values elsewhere; what is raised here ends one request (or one partition entry of
it)
with exactly the code it names. Messages of client-visible errors reveal nothing about names the caller may
not see.
"""

from __future__ import annotations

from rivven_shared.errors import ErrorCode as ErrorCode
from rivven_shared.errors import RivvenError as RivvenError
from rivven_shared.errors import StorageFailed as StorageFailed


def without_traceback[Error: BaseException](error: Error) -> Error:
    """Returns the error without its traceback and its causes, so that it can be kept as a value.

    A traceback holds the variables of its frames and their callers. If the error is among them, they form a
    reference cycle, which keeps the request and its connection until the garbage collector runs.
    """
    error.__traceback__ = error.__context__ = error.__cause__ = None
    return error


def copy_to_raise[Error: BaseException](error: Error) -> Error:
    """Returns a copy of an error that is kept as a value. Raising the original would give it a traceback
    again, and so make the cycle that `without_traceback` has avoided.
    """
    copy = type(error).__new__(type(error), *error.args)  # Subclasses have constructors of their own.
    copy.__dict__.update(error.__dict__)
    return copy


class DiskFull(StorageFailed):
    """The disk has no room for a write. The disk is sound, and nothing that is stored is in danger."""

    def __init__(self, message: str = "the broker's disk is full") -> None:
        super().__init__(message)


class OffsetOutOfRange(RivvenError):
    """A read below the log start or above the end."""

    code = ErrorCode.OFFSET_OUT_OF_RANGE


class UnknownTopicOrPartition(RivvenError):
    """No such topic or partition here, or none the caller may see."""

    code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


class NotLeaderOrFollower(RivvenError):
    """The partition exists, but the client has to ask another node."""

    code = ErrorCode.NOT_LEADER_OR_FOLLOWER

    def __init__(self, message: str = "this broker does not lead the partition") -> None:
        super().__init__(message)


class ErasureNotAllowed(RivvenError):
    """An erasure names a topic whose settings do not allow it. `topic` is the name that the caller knows."""

    code = ErrorCode.POLICY_VIOLATION

    def __init__(self, message: str, *, topic: str = "") -> None:
        super().__init__(message)
        self.topic = topic


class OnlyARehearsal(RivvenError):
    """A request asks a rehearsal of a restore for work that would reach beyond it."""

    code = ErrorCode.POLICY_VIOLATION


class BucketNotConfigured(RivvenError):
    """A request needs the object storage bucket, and this node's configuration names none."""

    code = ErrorCode.RESOURCE_NOT_FOUND


class TopicIsMirror(RivvenError):
    """A client tried to change a mirror topic, which is read-only. Clients do not retry this error."""

    code = ErrorCode.POLICY_VIOLATION

    def __init__(self) -> None:
        super().__init__("the topic is a mirror, which only its bridge writes until that is promoted")


class CorruptMessage(RivvenError):
    """A batch whose CRC or framing is wrong."""

    code = ErrorCode.CORRUPT_MESSAGE


class InvalidRecord(RivvenError):
    """A batch whose shape or records are not acceptable; `record_errors` lists (index, reason)."""

    code = ErrorCode.INVALID_RECORD

    def __init__(self, message: str = "", record_errors: tuple[tuple[int, str], ...] = ()) -> None:
        super().__init__(message)
        self.record_errors = record_errors


class InvalidRequest(RivvenError):
    """The request contradicts itself or the protocol's rules."""

    code = ErrorCode.INVALID_REQUEST


class InvalidConfig(RivvenError):
    """A configuration value that this broker does not accept or cannot honour."""

    code = ErrorCode.INVALID_CONFIG


class PartitionDeleted(RivvenError):
    """The partition was deleted under a request that had already found it."""

    code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION

    def __init__(self) -> None:
        super().__init__("the topic was deleted")
