"""The provider `kms` with `provider: gcp`: KEKs in Google Cloud KMS, with the context as associated data.

It needs the extra `gcp`. A KEK is a version of a symmetric key, and its id that version's resource name.
The service does not say which version has decrypted, so the id is part of the associated data. Everything
that is sent or received has a checksum, because a key that was damaged on its way would lose data.
"""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any, Final
from urllib.parse import quote

from crc32c import crc32c

from rivven_keys.gcp_session import GcpSession, InvalidArgument
from rivven_keys.propagation_wait import Settling
from rivven_keys.provider import (
    BLOB_BYTES_MAX,
    GCP_VERSIONS,
    PLAIN_BYTES_MAX,
    Destruction,
    KekInfo,
    KekState,
    KeyGone,
    KeyMismatch,
    KeyRefused,
    ProviderUnavailable,
    WrappedKey,
    associated_data,
)
from rivven_keys.settings import GCP_KEY, GcpKmsSettings
from rivven_shared.clock import Clock, SystemClock

PAGES: Final = 100
"""The most pages of key versions that `describe` reads from Cloud KMS. Each has up to 1,000 versions."""

PRIMARY_SETTLE_SECONDS: Final = 86_400.0
"""How long after a rotation an older primary version counts as a stale read. Google states several hours."""
READS_PER_MINUTE: Final = 20
"""The rate of reads from Cloud KMS above which `current_id` reuses an answer for `REUSE_SECONDS`.

It is reached when many topics are created at once.
"""
REUSE_SECONDS: Final = 10.0

_ID: Final = re.compile(rf"(?P<key>{GCP_KEY.pattern}){GCP_VERSIONS}(?P<number>[1-9][0-9]{{0,8}})", re.ASCII)
_STATES: Final[dict[str, KekState]] = {
    "ENABLED": "enabled",
    "DESTROY_SCHEDULED": "pending-destruction",
    "DESTROYED": "destroyed",
}


class GcpKmsProvider:
    """The key provider for Google Cloud KMS, which wraps keys and can rotate and destroy its own.

    Threads may share it.
    """

    name = "kms"

    def __init__(
        self, config: GcpKmsSettings, clock: Clock | None = None, *, earlier_changes: bool = False
    ) -> None:
        """Creates the Cloud KMS provider without connecting yet.

        `earlier_changes` means that another process may have changed keys just before (see `Settling`).
        """
        self._key = config.key_id
        self._session = GcpSession(config)
        self._clock = clock or SystemClock()
        self._made: dict[str, tuple[str, float]] = {}
        """For each key, the version that this process has made primary, and the time until which Cloud KMS
        may still report an older one."""
        self._last_primary: dict[str, tuple[str, float]] = {}
        """By key: the primary version at the last read, and the time of that read."""
        self._read_at = deque([float("-inf")] * READS_PER_MINUTE, READS_PER_MINUTE)
        self._unused: dict[str, str] = {}
        """By key: a version that a rotation created but could not make primary. The next rotation uses it."""
        self._scheduled: dict[str, dict[str, Any]] = {}
        """The versions whose destruction this process has scheduled, as the service answered then."""
        self._settling = Settling(self._clock, config.timeout_secs, earlier_changes=earlier_changes)

    # -- wrapping --------------------------------------------------------------------------------------------

    def current_id(self, key: str) -> str:
        name, now = self._resource_name(key), self._clock.monotonic()
        last, read_at = self._last_primary.get(name, ("", float("-inf")))
        if now - self._read_at[0] < 60 and now - read_at < REUSE_SECONDS:
            return self._recent_primary(name, last) or last
        self._read_at.append(now)
        return _version_name(self._primary(name))

    def wrap(self, key: str, plain: bytes, context: Mapping[str, str]) -> WrappedKey:
        if len(plain) > PLAIN_BYTES_MAX:
            raise KeyRefused(
                f"the key is too large: {len(plain)} bytes are more than a key provider can wrap"
            )
        name = self._resource_name(key)

        def encrypt(key_id: str, path: str) -> WrappedKey | None:
            body = _field_with_crc("plaintext", plain) | _associated_data_field(key_id, context)
            answer = self._call(key_id, ":encrypt", body, path=path)
            verified = ("verifiedPlaintextCrc32c", "verifiedAdditionalAuthenticatedDataCrc32c")
            if answer.get("name") != key_id or not all(answer.get(field) is True for field in verified):
                return None
            return WrappedKey(self.name, key_id, _decode_checked_field(answer, "ciphertext", BLOB_BYTES_MAX))

        # A project has only 300 reads a minute. A request to the key itself uses the primary version and
        # names it, so the key is read only when that has changed.
        if name in self._last_primary:
            last, _ = self._last_primary[name]
            made = self._recent_primary(name, last)
            with suppress(KeyRefused, KeyGone):
                if wrapped := encrypt(made or last, made or name):
                    return wrapped
        key_id = _version_name(self._primary(name))
        if wrapped := encrypt(key_id, key_id):
            return wrapped
        raise ProviderUnavailable(f"{key_id}:encrypt: the request was damaged on its way to Cloud KMS")

    def unwrap(self, wrapped: WrappedKey, context: Mapping[str, str]) -> bytes:
        if wrapped.provider != self.name:
            raise KeyRefused(f"the key was wrapped by {wrapped.provider}, not by kms")
        key_id = wrapped.key_id
        body = _field_with_crc("ciphertext", wrapped.blob) | _associated_data_field(key_id, context)
        key = _split_key_id(key_id)[0]
        try:
            return _decode_checked_field(self._call(key, ":decrypt", body), "plaintext", PLAIN_BYTES_MAX)
        except KeyRefused as error:
            with suppress(KeyRefused):  # The credentials may lack the right to look.
                if _state(self._call(key_id)) == "destroyed":
                    raise KeyGone(f"{key_id} was destroyed") from None
            if isinstance(error, InvalidArgument):
                raise KeyMismatch(
                    f"the key that {key_id} wrapped cannot be unwrapped: it is damaged, or belongs to "
                    "another topic or cluster"
                ) from None
            raise

    # -- lifecycle -------------------------------------------------------------------------------------------

    def rotate(self, key: str) -> str:
        """Create a version and make it primary. A crash between the two leaves a version that nobody uses."""
        name = self._resource_name(key)
        primary = self._primary(name)
        if "importJob" in primary or str(primary.get("protectionLevel")).startswith("EXTERNAL"):
            raise KeyRefused(
                f"{name} has imported or external key material, so it cannot be rotated here: create the"
                " new version where the material comes from"
            )
        left = self._unused.get(name)
        made = self._call(left) if left is not None else None
        if made is None or _state(made) != "enabled" or _version_number(made) < _version_number(primary):
            made = self._session.call(f"{name}/cryptoKeyVersions", {}, repeatable=False)
        key_id = self._unused[name] = _version_name(made)
        self._settling.changed(key_id)
        self._call(
            key_id, ":updatePrimaryVersion", {"cryptoKeyVersionId": str(_version_number(made))}, path=name
        )
        self._made[name] = key_id, self._clock.monotonic() + PRIMARY_SETTLE_SECONDS
        self._unused.pop(name, None)
        return key_id

    def destroy(self, key_id: str) -> Destruction:
        """Schedules the destruction of a key version in Cloud KMS.

        It can be undone until the key's own waiting period has passed.
        """
        version = self._fetch_version(key_id)
        if _state(version) in ("enabled", "disabled"):
            try:
                if key_id == _version_name(self._primary(_split_key_id(key_id)[0])):
                    raise KeyRefused(f"{key_id} is the current key: rotate first, before you destroy it")
                version = self._call(key_id, ":destroy", {})
            except KeyGone as error:  # The version existed a moment ago.
                raise ProviderUnavailable(str(error)) from None
            except KeyRefused:  # An attempt whose answer was lost may have scheduled it.
                version = self._fetch_version(key_id)
                if _state(version) != "pending-destruction":
                    raise
            self._scheduled[key_id] = version
            self._settling.changed(key_id)
        if _state(version) == "destroyed":
            return Destruction(complete=True)
        return Destruction(False, _parse_time_ms(version.get("destroyTime")))

    def state(self, key_id: str) -> KekState:
        return _state(self._fetch_version(key_id))

    def deletion_ms(self, key_id: str) -> int | None:
        _split_key_id(key_id)
        version = self._call(key_id)
        if _state(version) not in ("pending-destruction", "destroyed"):
            return None
        return _parse_time_ms(version.get("destroyTime") or version.get("destroyEventTime"))

    def describe(self, key: str) -> list[KekInfo]:
        name = self._resource_name(key)
        primary = self._primary(name)
        versions, token = {_version_name(primary): primary}, ""
        for _ in range(PAGES):
            page = self._call(name, f"/cryptoKeyVersions?pageSize=1000&pageToken={quote(token, safe='')}")
            versions |= {_version_name(each): each for each in page.get("cryptoKeyVersions", ())}
            if not (token := page.get("nextPageToken", "")):
                return [
                    KekInfo(
                        _version_name(each),
                        _parse_time_ms(each.get("createTime")),
                        _state(each),
                        _version_name(each) == _version_name(primary),
                    )
                    for each in sorted(versions.values(), key=_version_number)
                ]
        raise KeyRefused(f"{name} has more versions than Rivven can list")

    def close(self) -> None:
        self._settling.close()
        self._session.close()

    # -- keys ------------------------------------------------------------------------------------------------

    def _resource_name(self, key: str) -> str:
        """A key's resource name. A short name means a key in the ring of the configured one."""
        name = key if "/" in key else f"{self._key.rpartition('/')[0]}/{key}" if key else self._key
        if GCP_KEY.fullmatch(name) is None:  # Any other text could address another path of the service.
            raise KeyRefused(f"{key!r} is not the name of a key in Cloud KMS")
        return name

    def _primary(self, name: str) -> dict[str, Any]:
        primary = self._call(name).get("primary")
        if not isinstance(primary, dict):
            raise KeyRefused(f"{name} has no primary version: its purpose must be ENCRYPT_DECRYPT")
        shown = _version_name(primary)
        self._last_primary[name] = shown, self._clock.monotonic()
        if (made := self._recent_primary(name, shown)) and made != shown:
            version = self._call(made)
            if _state(version) == "enabled":
                return version
            self._made.pop(name, None)  # The key's owner has undone the rotation.
        return primary

    def _recent_primary(self, name: str, shown: str) -> str | None:
        """The key version that this process has recently made primary. None if there is none, or if the
        version that the service has `shown` as primary is newer.
        """
        made, until = self._made.get(name, (shown, float("-inf")))
        return (
            made
            if self._clock.monotonic() < until and _split_key_id(shown)[1] <= _split_key_id(made)[1]
            else None
        )

    def _fetch_version(self, key_id: str) -> dict[str, Any]:
        """Fetch the description of a key version from Cloud KMS. Raises KeyProviderError."""
        _split_key_id(key_id)
        try:
            version = self._call(key_id)
        except KeyGone as error:
            if not self._settling.trusts_not_found(key_id):
                raise _not_visible_yet(error) from None
            if not self._was_deleted(key_id):
                raise
            return {"name": key_id, "state": "DESTROYED"}
        self._settling.mark_confirmed(key_id)
        if _state(version) == "enabled" and self._settling.recent(key_id):
            return self._scheduled.get(key_id, version)  # A restored version would be disabled.
        return version

    def _was_deleted(self, key_id: str) -> bool:
        """Whether a version that is not found was deleted, which Cloud KMS allows only after its destruction.

        The service must show a later version of the key. If the whole key is missing, it must show the
        default key in the same project: another project may only be out of sight.
        """
        name, number = _split_key_id(key_id)
        with suppress(KeyGone):
            return number < _version_number(self._primary(name))
        try:
            self._primary(self._key)
        except KeyGone as default:  # A service that does not know the default key proves nothing.
            raise KeyRefused(str(default)) from None
        return name.partition("/locations/")[0] == self._key.partition("/locations/")[0]

    def _call(
        self, name: str, verb: str = "", body: dict[str, Any] | None = None, *, path: str = ""
    ) -> dict[str, Any]:
        """Sends a request about a key or key version to Cloud KMS.

        Shortly after a change of the key, "not found" is reported as a transient failure.
        """
        target = (path or name) + verb
        if not self._settling.recent(name):
            return self._session.call(target, body)
        try:
            return self._settling.with_retries(lambda: self._session.call(target, body))
        except KeyGone as error:
            raise _not_visible_yet(error) from None


def _not_visible_yet(error: KeyGone) -> ProviderUnavailable:
    return ProviderUnavailable(
        f"{error}, or the key is not known everywhere yet in Cloud KMS; try again later"
    )


def _split_key_id(key_id: str) -> tuple[str, int]:
    """Splits a KEK id into the key's resource name and the version number."""
    found = _ID.fullmatch(key_id)
    if found is None:
        raise KeyRefused(f"{key_id!r} is not the name of a key's version in Cloud KMS")
    return found["key"], int(found["number"])


def _version_name(version: Mapping[str, Any]) -> str:
    name = version.get("name")
    if not isinstance(name, str) or _ID.fullmatch(name) is None:
        raise ProviderUnavailable("the answer of Cloud KMS lacks a valid name of a key version")
    return name


def _version_number(version: Mapping[str, Any]) -> int:
    return _split_key_id(_version_name(version))[1]


def _state(version: Mapping[str, Any]) -> KekState:
    return _STATES.get(str(version.get("state")), "disabled")


def _parse_time_ms(moment: object) -> int | None:
    """Milliseconds since 1970 of a time in the form of RFC 3339."""
    try:
        return int(datetime.fromisoformat(str(moment)).timestamp() * 1000)
    except ValueError:
        return None


def _field_with_crc(field: str, content: bytes) -> dict[str, str]:
    return {field: b64encode(content).decode(), f"{field}Crc32c": str(crc32c(content))}


def _associated_data_field(key_id: str, context: Mapping[str, str]) -> dict[str, str]:
    return _field_with_crc("additionalAuthenticatedData", key_id.encode() + associated_data(context))


def _decode_checked_field(answer: Mapping[str, Any], field: str, bytes_max: int) -> bytes:
    with suppress(ValueError):
        content = b64decode(str(answer.get(field, "")), validate=True)
        if 0 < len(content) <= bytes_max and str(crc32c(content)) == str(answer.get(f"{field}Crc32c")):
            return content
    raise ProviderUnavailable(f"the {field} from Cloud KMS was damaged on its way")
