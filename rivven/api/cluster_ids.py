"""The cluster id that the clients of a namespace see. Pure.

Tools tell clusters apart by their ids, so each namespace has one of its own. A client may state the id before
it logs in (KIP-1242). Its second half therefore proves that it belongs to this cluster, without a namespace.
"""

from __future__ import annotations

from base64 import urlsafe_b64encode
from hashlib import sha256
from typing import Final

from rivven.protocol.namespaces import Translation

_HALF: Final = 12
"""The length of the first half of a namespace's cluster id. Kafka's cluster ids have 22 characters."""


def shown_cluster_id(cluster_id: str, translation: Translation | None) -> str:
    if translation is None or not translation.prefix:
        return cluster_id
    first = "n" + _digest(cluster_id, translation.prefix)[: _HALF - 1]  # A leading dash would be an option.
    return first + _id_checksum(cluster_id, first)


def is_id_of_cluster(cluster_id: str, shown: str) -> bool:
    """Whether `shown` is the id of this cluster or of one of its namespaces."""
    return shown == cluster_id or shown[_HALF:] == _id_checksum(cluster_id, shown[:_HALF])


def _id_checksum(cluster_id: str, first: str) -> str:
    # Clients that read the id as 16 bytes ignore most bits of its last character.
    return _digest(cluster_id, first)[:9] + "A"


def _digest(cluster_id: str, text: str) -> str:
    return urlsafe_b64encode(sha256(f"{cluster_id} {text}".encode()).digest()).decode()
