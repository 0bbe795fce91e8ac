"""Builds the signed certificate of a complete erasure order, and keeps it in the node's files.

All nodes share the signing key, and a certificate follows from the metadata alone, so each node has the same
bytes. A certificate that an earlier version has stored keeps its bytes, because somebody may hold a copy.
`keys.shredding.certificate` defines the signature's form, and verifies it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from hashlib import sha256
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from rivven.audit.events import timestamp
from rivven.cluster.metadata.erasure_orders import ErasedTopic, ErasureOrder, ErasureStatus
from rivven.keys.shredding.certificate import RECORDS_FORMAT, VERSION, key_id_of, signed, verify
from rivven.log import framed_file
from rivven.log.context import LogContext
from rivven.log.erasure import record_list
from rivven.protocol.namespaces import realm_of, strip_namespace_prefix
from rivven.workers.threads import run_on_worker
from rivven_shared.erasure_caveats import OrderCaveats

DIRECTORY_NAME = "erasures"

STATEMENT = (
    "The records at the listed offsets, and all records below each partition's searched_from, were removed."
    " On a compacted topic, so were the listed tombstones, and every value that a later one below"
    " compacted_to had replaced. Afterwards each listed node read its files again, and found none of the"
    " listed records.{bucket} The broker does not know whose the records were. That the search found all of"
    " a person's records is the requester's statement."
)

# A certificate is signed anew for each request. So other words, here or in the limits, would change those
# that were issued before an upgrade. "The bucket" stands for a backup folder too.
_OF_THE_BUCKET = " Nor did the partitions' leaders find one in the bucket's current objects."

LIMITS = (
    "records from searched_to on, and topics and partitions that are not listed",
    "the same records in other topics and clusters, such as mirrors, dead-letter topics and the outputs of"
    " transforms",
    "snapshots and copies of disks, and the freed blocks of a disk",
    "earlier versions of objects that a bucket keeps, and copies of the bucket",
    "what consumers had fetched, or producers kept",
    "memory that the operating system wrote to swap, to a hibernation image or to a core dump",
)


def records_digest(topics: tuple[ErasedTopic, ...]) -> str:
    """The SHA-256 that identifies an order's records. It covers one line "<topic id> <partition> <offset>"
    for each.
    """
    lines = (
        f"{topic.topic_id} {each.partition} {offset}\n"
        for topic in topics
        for each in topic.ranges
        for offset in record_list.offsets(each.records)
    )
    return sha256("".join(lines).encode()).hexdigest()


def certificate_fields(order: ErasureOrder, status: ErasureStatus, cluster_id: str) -> dict[str, Any]:
    """The content of a complete order's certificate, before it is signed."""
    limits = [
        f"the disk that node {node} had before it was removed or replaced" for node in status.former_nodes
    ]
    if status.bucket == "unreached":
        limits.append("the objects in a bucket that the cluster used formerly, and no longer has")
    if order.undecodable:
        limits.append(f"{order.undecodable} records that the search could not decode, unless they are listed")
    caveats = OrderCaveats.from_sentences(order.copies)
    if not caveats.places:  # A request may leave them out.
        limits.append("any doubts of the search: the order does not say what was searched")
    # These are repeated among the limits, so that this one list has all that is not covered.
    limits += [f"by the requester's word: {each}" for each in caveats.copies]
    limits += OrderCaveats(doubts=caveats.doubts, search_again=caveats.search_again).sentences()
    return {
        "format": RECORDS_FORMAT,
        "version": VERSION,
        "certificate_id": order.id,
        "cluster_id": cluster_id,
        "namespace": realm_of(order.prefix),
        "requested_by": order.principal,
        "ticket": order.ticket,
        "requested_at": timestamp(order.requested_ms),
        "started_at": timestamp(status.started_ms),
        "finished_at": timestamp(status.finished_ms),
        "records": sum(record_list.count(each.records) for topic in order.topics for each in topic.ranges),
        "digest": order.digest,
        "topics": [_topic_fields(topic) for topic in order.topics],
        "nodes": [node for node, _ in status.nodes],
        "bucket": status.bucket,
        "requester_states": {
            "undecodable": order.undecodable,
            "copies": caveats.copies,
            "doubts": caveats.doubts,
            "places": caveats.places,
        },
        "search_again": caveats.search_again,
        "statement": STATEMENT.format(bucket=_OF_THE_BUCKET if status.bucket == "checked" else ""),
        "does_not_cover": [*limits, *LIMITS],
    }


def _topic_fields(topic: ErasedTopic) -> dict[str, Any]:
    partitions = []
    for each in topic.ranges:
        fields: dict[str, Any] = {"partition": each.partition, "offsets": record_list.offsets(each.records)}
        # After a restore, another record may have a listed offset. The timestamp tells them apart.
        fields["timestamps"] = [record_ms for _, record_ms in record_list.pairs(each.records)]
        fields |= {"searched_from": each.start, "searched_to": each.end}
        if topic.compacted:
            fields |= {
                "tombstones": record_list.offsets(each.tombstones),
                "compacted_to": max(each.end, each.checked_end),
            }
        partitions.append(fields)
    name, topic_id = strip_namespace_prefix(topic.name), str(topic.topic_id)
    return {"name": name, "topic_id": topic_id, "compacted": topic.compacted, "partitions": partitions}


class CertificateStore:
    """Signs and stores erasure certificates, on the event loop. Its methods raise RivvenError and OSError.

    A stored certificate also says that this disk has none of the erased records.
    """

    def __init__(
        self, context: LogContext, data_dir: str, seed: Callable[[], Awaitable[bytes]], cluster_id: str
    ) -> None:
        self._context = context
        self._files = context.files
        self._data_dir = data_dir
        self._path = f"{data_dir}/{DIRECTORY_NAME}"
        self._seed = seed
        self._cluster_id = cluster_id
        self._stored: set[str] = set()

    async def public_key(self) -> tuple[str, str]:
        """The id and the PEM of the key that verifies certificates. The first call makes the key."""
        public = (await self._signing_key()).public_key()
        pem = public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        return key_id_of(public.public_bytes_raw()), pem.decode("ascii")

    async def issue(self, order: ErasureOrder, status: ErasureStatus) -> bytes:
        """Returns the signed certificate of a complete order, without storing it."""
        key = await self._signing_key()
        key_id = key_id_of(key.public_key().public_bytes_raw())
        return await self._run_in_thread(
            lambda: signed(certificate_fields(order, status, self._cluster_id), key_id, key.sign)
        )

    async def current(self, order: ErasureOrder, status: ErasureStatus) -> bytes:
        """Returns the stored certificate if today's key verifies it, and otherwise signs it anew."""
        _, pem = await self.public_key()
        with suppress(OSError, ValueError):
            if (stored := await self.read(order.key)) is not None:
                found = await self._run_in_thread(partial(verify, stored, pem.encode(), RECORDS_FORMAT))
                # A client may give a new order the id of one that the metadata has forgotten.
                if found.fields["finished_at"] == timestamp(status.finished_ms):
                    return stored
        return await self.issue(order, status)

    async def has(self, key: str) -> bool:
        """Whether this node has stored the order's certificate, and so need not erase for it again."""
        if key not in self._stored and await self._run_in_thread(
            partial(self._files.exists, self._certificate_path(key))
        ):
            self._stored.add(key)
        return key in self._stored

    async def store(self, order: ErasureOrder, status: ErasureStatus) -> None:
        """Durably stores the certificate. Call it only once this node has found the records gone."""
        content, files = await self.issue(order, status), self._files

        def write() -> None:
            if not files.exists(self._path):
                files.make_directory(self._path)
            files.sync_directory(self._data_dir)
            framed_file.replace(files, self._certificate_path(order.key), content)

        await self._run_in_thread(write)

    async def read(self, key: str) -> bytes | None:
        files, path = self._files, self._certificate_path(key)
        return await self._run_in_thread(
            lambda: bytes(files.open(path, "read").read(files.size(path), 0)) if files.exists(path) else None
        )

    def _certificate_path(self, key: str) -> str:
        return f"{self._path}/{key}.json"

    async def _signing_key(self) -> Ed25519PrivateKey:
        return Ed25519PrivateKey.from_private_bytes(await self._seed())

    async def _run_in_thread[T](self, job: Callable[[], T]) -> T:
        """Runs a blocking job on a thread."""
        return await run_on_worker(self._context.threads, self._context.readers, job)
