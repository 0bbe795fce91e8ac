"""Routes about the keys of encryption at rest: which there are, and rotate, rewrap, re-encrypt, shred.

They answer 501 on a broker without `storage.encryption`, except those about the key of the audit trail. No
key ever passes through them: only ids, counts, signed certificates and public keys.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import wraps
from typing import Any

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.http.admin.audit.audit_search import sees_only_root
from rivven.http.admin.keys import erasures, key_provider_move, keyring_passphrase, signing_keys
from rivven.http.admin.keys.signing_keys import encryption_off_problem
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.routes import AdminRequest, AnyRoute, Body, Handler, Input, Query, Route
from rivven.keys.inventory import KekUse, TopicKeyUse
from rivven.keys.operations import KeyService, RewriteProgress, Signing
from rivven.types import Operation

KEY_NAME_MAX = 2_048
"""Limit (Keys of encrypted storage): name of a key, in characters. Refusal: 422."""


class KekInfo(BaseModel):
    """One key-encryption key, its state, and what is encrypted under it."""

    name: str = Field(description="The key it is a version of; empty for the configured default.")
    key_id: str
    state: str = Field(
        description="enabled, disabled, pending-destruction, destroyed, missing (it opens nothing), previous"
        " (only the previous provider has it) or unknown."
    )
    current: bool = Field(description="Whether new keys are wrapped under it.")
    created_at_ms: int | None
    topics: int
    topic_keys: int
    wraps_metadata_key: bool
    segments: int
    bytes: int = Field(description="Stored bytes of those segments.")
    retirable: bool = Field(
        description="Nothing here needs it any more. Backups and tiered copies made before may still."
    )


class ErasureInfo(BaseModel):
    """The progress of shredding a topic, which erases it by destroying its keys."""

    id: str
    topic: str
    topic_id: str
    step: str = Field(description="The last step that is done.")
    problem: str = Field(description="Why it came no further; empty while it moves.")


class KeysInfo(BaseModel):
    """All key-encryption keys."""

    provider: str
    newest_percent: float = Field(description="Sealed bytes under current keys, percent.")
    keys: list[KekInfo]
    plain_segments: int = Field(description="Segments stored unencrypted.")
    plain_bytes: int
    running: ErasureInfo | None


class TopicKeysInfo(BaseModel):
    """The encryption keys of one topic."""

    topic: str
    topic_id: str
    key_name: str = Field(description="Its encryption.key; empty for the configured default.")
    encrypted: bool = Field(description="Whether new segments are sealed.")
    topic_key: str | None = Field(description="Id of the key of new segments.")
    topic_keys: int
    keks: list[str] = Field(description="The key-encryption keys that wrap them.")
    segments: int
    bytes: int
    plain_segments: int
    plain_bytes: int
    may_hold_plain: bool = Field(
        description="Segments in plain are believed; false once it is known to have sealed ones only."
    )
    plaintext_history: bool = Field(description="Some of it was once stored unencrypted.")
    remote_keys: list[str] = Field(description="Ids of the keys of its objects in the bucket.")
    plain_objects: bool = Field(description="The bucket may list unencrypted pieces of it.")
    newest_percent: float = Field(description="Bytes under the newest topic key, percent.")
    reencrypting: bool
    problem: str = Field(description="Why its keys cannot be had now; empty when they are here.")


class RotateRequest(Input):
    """Names the key-encryption key that gets a new version."""

    key: str = Field(default="", max_length=KEY_NAME_MAX, description="Empty for the configured default.")


class RotatedInfo(BaseModel):
    """The new key-encryption key and when it takes effect."""

    key: str
    key_id: str
    previous_key_id: str = Field(description="Empty for the first one of a name.")
    older_topic_keys: int = Field(description="Topic keys under older ones until they are rewrapped.")
    effect: str


class RewrappedInfo(BaseModel):
    """The result of rewrapping topic keys under the current key-encryption keys."""

    rewrapped: int
    unchanged: int
    retirable: list[str] = Field(description="Key-encryption keys that nothing here needs any more.")
    warning: str
    finished: bool = Field(
        description="False while the backup in the bucket may open with older keys; `warning` says why."
    )


class TopicRequest(Input):
    """Names the topic that a key operation applies to."""

    topic: str = Field(min_length=1, max_length=erasures.TOPIC_NAME_MAX)


class StartedOverInfo(BaseModel):
    """A topic that accepts writes again under a new key, after the keys of its old records were lost."""

    topic: str
    topic_key: str = Field(description="Id of the key of new segments.")
    effect: str


class ProgressInfo(BaseModel):
    """The progress of re-encrypting one topic."""

    topic: str
    topic_id: str
    done_bytes: int
    left_bytes: int
    finished: bool
    problem: str


BACKUP_WARNING = (
    "Backups and tiered copies made before may still need the older keys: destroy one at the provider only"
    " when none of them counts any more."
)


def routes(keys: KeyService | None, audit: Signing) -> list[AnyRoute]:
    """Returns the key routes. Without encryption `keys` is None, and only the audit key's routes work."""

    def needs_keys(
        handler: Callable[[KeyService, AdminRequest[Body, Query]], Awaitable[Any]],
    ) -> Handler[Body, Query]:
        @wraps(handler)
        async def handle(call: AdminRequest[Body, Query]) -> Any:
            if keys is None:
                raise encryption_off_problem()
            return await handler(keys, call)

        return handle

    return [
        *_read_only_routes(needs_keys),
        _start_over_route(needs_keys),
        *_change_routes(needs_keys),
        keyring_passphrase.route(needs_keys),
        *key_provider_move.routes(needs_keys),
        *erasures.routes(needs_keys),
        *signing_keys.routes(keys, audit),
    ]


def _read_only_routes(needs_keys: erasures.NeedsKeys) -> list[AnyRoute]:
    @needs_keys
    async def overview(keys: KeyService, call: AdminRequest) -> KeysInfo:
        found, shown = await keys.inventory(), erasures.visibility_filter(call)
        plain, running = found.plain, keys.running
        keks = list(found.keks)
        if call.translation is not None and sees_only_root(call):
            names = {"", *(use.key_name for use in found.topics if shown(use.topic))}
            keks = [kek for kek in keks if kek.name in names]
        return KeysInfo(
            provider=found.provider,
            newest_percent=found.newest_percent,
            keys=[_kek_info(kek) for kek in keks],
            plain_segments=plain.segments,
            plain_bytes=plain.stored_bytes,
            running=None
            if running is None or not shown(running.topic)
            else ErasureInfo(
                id=running.id,
                topic=running.topic,
                topic_id=str(running.topic_id),
                step=running.step,
                problem=keys.problem,
            ),
        )

    @needs_keys
    async def topics(keys: KeyService, call: AdminRequest[object, PageQuery]) -> Listing[TopicKeysInfo]:
        shown = erasures.visibility_filter(call)
        found = [use for use in (await keys.inventory()).topics if shown(use.topic)]
        return page(found, lambda status: status.topic, _topic_keys_info, call.query)

    @needs_keys
    async def progress(keys: KeyService, call: AdminRequest[object, PageQuery]) -> Listing[ProgressInfo]:
        shown = erasures.visibility_filter(call)
        found = [status for status in await keys.rewrites() if shown(status.topic)]
        return page(found, lambda status: status.topic, _progress_info, call.query)

    describe = Permission(Operation.DESCRIBE)
    return [
        Route(
            "GET",
            "/v1/keys",
            Reach.OPERATOR,
            describe,
            overview,
            "Key-encryption keys and what each protects",
            KeysInfo,
        ),
        Route(
            "GET",
            "/v1/keys/topics",
            Reach.OPERATOR,
            describe,
            topics,
            "Keys of topics, and what is encrypted with them",
            Listing[TopicKeysInfo],
            query=PageQuery,
        ),
        Route(
            "GET",
            "/v1/keys/reencryption",
            Reach.OPERATOR,
            describe,
            progress,
            "The progress of re-encryption",
            Listing[ProgressInfo],
            query=PageQuery,
        ),
    ]


def _start_over_route(needs_keys: erasures.NeedsKeys) -> AnyRoute:
    @needs_keys
    async def start_over(keys: KeyService, call: AdminRequest[TopicRequest]) -> StartedOverInfo | None:
        if call.dry_run:
            await keys.check_start_over(call.body.topic)
            return None
        return StartedOverInfo(
            topic=call.body.topic,
            topic_key=await keys.start_over(call.body.topic),
            effect=(
                "New records are taken from now on. Those whose keys are lost stay unreadable until they are"
                " deleted; with an older key store put back, the new ones would be lost instead."
            ),
        )

    return Route(
        "POST",
        "/v1/keys/start-over",
        Reach.OPERATOR,
        Permission(Operation.ALTER),
        start_over,
        "Create new keys for a topic whose keys are lost; its existing records stay unreadable",
        StartedOverInfo,
        request=TopicRequest,
        audited="key_change",
        names=lambda call: f"topic:{call.body.topic}",
        facts=lambda _call: {"operation": "start over"},
        has_dry_run=True,
    )


async def _rotate(keys: KeyService, call: AdminRequest[RotateRequest]) -> RotatedInfo:
    made = await keys.rotate(call.body.key)
    call.made = f"kek:{made.key_id}"
    return RotatedInfo(
        key=made.name,
        key_id=made.key_id,
        previous_key_id=made.previous_id,
        older_topic_keys=made.older_keys,
        effect=(
            "In effect now, for topic keys made from now on. Existing ones stay under older keys until"
            f" they are rewrapped; no data is rewritten by either. {made.note}"
        ).rstrip(),
    )


def _change_routes(needs_keys: erasures.NeedsKeys) -> list[AnyRoute]:
    @needs_keys
    async def rewrap(keys: KeyService, _call: AdminRequest) -> RewrappedInfo:
        made = await keys.rewrap()
        return RewrappedInfo(
            rewrapped=made.rewrapped,
            unchanged=made.unchanged,
            retirable=list(made.retirable),
            warning=f"{BACKUP_WARNING} {made.note}".rstrip() if made.retirable else made.note,
            finished=made.finished,
        )

    @needs_keys
    async def reencrypt(keys: KeyService, call: AdminRequest[TopicRequest]) -> ProgressInfo:
        return _progress_info(await keys.reencrypt(call.body.topic))

    alter = Permission(Operation.ALTER)
    return [
        Route(
            "POST",
            "/v1/keys/rotate",
            Reach.OPERATOR,
            alter,
            needs_keys(_rotate),
            "Create a new key-encryption key, in effect at once",
            RotatedInfo,
            request=RotateRequest,
            audited="key_change",
            target="kek",
            facts=lambda call: {"operation": "rotate", "key": call.body.key},
        ),
        Route(
            "POST",
            "/v1/keys/rewrap",
            Reach.OPERATOR,
            alter,
            rewrap,
            "Wrap every topic key under the newest key-encryption key",
            RewrappedInfo,
            audited="key_change",
            target="keys",
            facts=lambda _call: {"operation": "rewrap"},
        ),
        Route(
            "POST",
            "/v1/keys/reencrypt",
            Reach.OPERATOR,
            alter,
            reencrypt,
            "Rewrite a topic under a new topic key, in the background",
            ProgressInfo,
            request=TopicRequest,
            status=202,
            audited="key_change",
            names=lambda call: f"topic:{call.body.topic}",
            facts=lambda _call: {"operation": "reencrypt"},
        ),
    ]


def _kek_info(use: KekUse) -> KekInfo:
    return KekInfo(
        name=use.name,
        key_id=use.key_id,
        state=use.state,
        current=use.current,
        created_at_ms=use.created_ms,
        topics=use.topics,
        topic_keys=use.topic_keys,
        wraps_metadata_key=use.wraps_metadata_key,
        segments=use.stored.segments,
        bytes=use.stored.stored_bytes,
        retirable=use.retirable,
    )


def _topic_keys_info(use: TopicKeyUse) -> TopicKeysInfo:
    return TopicKeysInfo(
        topic=use.topic,
        topic_id=str(use.topic_id),
        key_name=use.key_name,
        encrypted=use.encrypted,
        topic_key=use.newest,
        topic_keys=len(use.keks),
        keks=sorted(set(use.keks.values())),
        segments=use.total.segments,
        bytes=use.total.stored_bytes,
        plain_segments=use.plain.segments,
        plain_bytes=use.plain.stored_bytes,
        may_hold_plain=use.plain_objects or not use.only_sealed,
        plaintext_history=use.plaintext_history,
        remote_keys=list(use.remote_keys),
        plain_objects=use.plain_objects,
        newest_percent=use.newest_percent,
        reencrypting=use.rewriting,
        problem=use.problem,
    )


def _progress_info(progress: RewriteProgress) -> ProgressInfo:
    return ProgressInfo(
        topic=progress.topic,
        topic_id=str(progress.topic_id),
        done_bytes=progress.done_bytes,
        left_bytes=progress.left_bytes,
        finished=progress.finished,
        problem=progress.problem,
    )
