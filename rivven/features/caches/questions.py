"""What a node asks the leader of a cache's partition."""

from __future__ import annotations

from rivven.cluster.questions import Question
from rivven.rights.authorizer import Subject


class FindCacheKey(Question[int], tag="cache"):
    """Looks up a key of a cache. The answer is the offset of the key's record, or -1."""

    subject: Subject
    topic: str
    partition: int
    key: bytes
