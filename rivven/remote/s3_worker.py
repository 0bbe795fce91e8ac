"""A worker process that runs boto3. `rivven.remote.s3` starts it.

Its standard input is a socket, over which the broker passes a new socket for each call. Each call gets a
thread. The process exits as soon as the broker does, so that an orphaned worker writes nothing.

A call names a method of `S3Calls`. The answer is its value, or the name of the class in `remote.bucket` that
the broker is to raise: `NoVerdict`, for example, if it is unknown whether a write was applied.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import json
import os
import re
import socket
import sys
import threading
from functools import partial
from typing import Any, Final

from botocore.config import Config as ClientConfig
from botocore.exceptions import BotoCoreError, ClientError, NoCredentialsError, PartialCredentialsError
from botocore.exceptions import ConnectionError as NoConnection
from botocore.parsers import ResponseParserError

from rivven.remote.worker_frames import receive, send
from rivven_keys.kms_session import EXPIRED, credentials_version, open_session, shared_files
from rivven_keys.secret_reference import SecretReference
from rivven_keys.settings import KmsSettings
from rivven_shared.errors import RivvenError

_SECRETS: Final = ("access_key_id", "secret_access_key", "external_id")
_ELSEWHERE: Final = ("NoSuchBucket", "InvalidBucketName", "PermanentRedirect", "AuthorizationHeaderMalformed")
"""The S3 error codes which mean that the bucket does not exist at this endpoint or in this region."""
_RETRIABLE_ERRORS: Final = ("RequestTimeout", "BadDigest", "IncompleteBody")
"""The S3 error codes of a request that was damaged in transit, and may succeed if it is repeated."""
_LARGE_BYTES: Final = 1 << 20
_UPLOAD_NICENESS: Final = 10
"""The niceness of a thread that uploads a large object. Its MD5 costs more CPU time than storing the records
did, so at normal priority it would slow producers.
"""


class _Redirected(Exception):
    """boto3 was about to follow a redirect and write to another region. The argument names that region."""


class _TooSoon(Exception):
    """A write was answered with 429. boto3 would repeat it at once, and hide that from
    `remote.write_pacing`."""


class S3Calls:
    """The S3 operations that the broker can request. Each returns a JSON value and a body of bytes."""

    def __init__(self, settings: dict[str, Any]) -> None:
        self._settings = settings
        self._bucket = settings["bucket"]
        login: dict[str, Any] = {name: SecretReference(settings[name]) for name in _SECRETS if settings[name]}
        login |= {name: settings[name] for name in ("region", "role_arn", "timeout_secs")}
        self._login = KmsSettings("", **login)
        self._shared_files = shared_files()
        self._bare_etags = False
        """Whether this S3 server has been found to want the ETag in If-Match without its quotes."""
        self._lock = threading.Lock()
        self._made: tuple[int, Any] | None = None
        """The boto3 client, after the version of the credentials that it was made with. None if a new one is
        needed.
        """

    def serve(self, link: socket.socket) -> None:
        with link, contextlib.suppress(OSError):
            (name, arguments), body = receive(link)
            send(link, *self._answer(name, arguments, body))

    def _answer(self, name: str, arguments: dict[str, Any], body: bytes) -> tuple[list[Any], list[bytes]]:
        """Runs one S3 operation. Returns [error class name, message] or ["", value], and the response's body.
        Error messages never contain credentials.
        """
        try:
            try:
                client = self._client()
            except ValueError as error:
                return ["Denied", str(error)], []
            value, data = getattr(self, name)(client, body, **arguments)
        except _Redirected as error:
            return ["Redirected", str(error)], []
        except _TooSoon:
            return ["Throttled", "the server answers 429"], []
        except ClientError as error:
            if error.response.get("Error", {}).get("Code") in EXPIRED:
                self._made = None
            return _classify_error(error, conditional=bool(arguments.get("conditions"))), []
        except NoCredentialsError, PartialCredentialsError, RivvenError:
            self._made = None  # A boto3 client caches the absence of credentials, so make a new one.
            return ["Denied", "no credentials were found"], []
        except NoConnection as error:
            return ["NoVerdict", str(error)], []
        except (BotoCoreError, OSError, ValueError) as error:
            return ["NoVerdict", type(error).__name__], []
        except KeyError, ResponseParserError:
            return ["NoBucket", "the server does not answer as S3 does"], []
        return ["", value], [data]

    def _client(self) -> Any:
        """Returns the boto3 client, which is recreated whenever a credentials file has changed."""
        current = credentials_version(self._login, self._shared_files)
        with self._lock:
            if (made := self._made) is None or made[0] != current:
                made = self._made = current, self._new_client()
            return made[1]

    def _new_client(self) -> Any:
        settings = self._settings
        region = settings["region"]
        seconds = settings["timeout_secs"]
        endpoint = settings["endpoint_url"]
        limits = ClientConfig(
            connect_timeout=seconds,
            read_timeout=seconds,
            retries={"mode": "standard", "total_max_attempts": settings["attempts"]},  # with jitter
            max_pool_connections=32,
            # Other servers than AWS refuse the default checksums. The signed Content-MD5 covers the body.
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
            s3={"payload_signing_enabled": False, "addressing_style": "path" if endpoint else "auto"},
            ignore_configured_endpoint_urls=True,  # Only the broker's own settings say where data goes.
        )
        client = open_session(self._login).client(
            "s3", region_name=region, endpoint_url=endpoint, verify=settings["ca_path"], config=limits
        )
        client.meta.events.register("before-sign.s3.DeleteObjects", _add_md5)
        for write in ("PutObject", "DeleteObjects"):
            client.meta.events.register(f"needs-retry.s3.{write}", _raise_if_throttled)
            if region is not None:
                client.meta.events.register(
                    f"before-send.s3.{write}", partial(_refuse_other_region, client.meta.region_name)
                )
        return client

    def put(self, client: Any, body: bytes, key: str, conditions: dict[str, str]) -> tuple[str, bytes]:
        if len(body) > _LARGE_BYTES and sys.platform == "linux":  # On Linux, niceness is per thread.
            with contextlib.suppress(OSError):  # A system call filter may forbid it.
                os.nice(_UPLOAD_NICENESS)
        # Without a content type, SeaweedFS compresses the object and inflates megabytes for each range read.
        headers = {"ContentMD5": _md5(body), "ContentType": "application/x-rivven"}
        write = partial(client.put_object, Bucket=self._bucket, Key=key, Body=body, **headers)
        if (etag := conditions.get("IfMatch")) is None:
            return write(**conditions)["ETag"], b""
        bare = self._bare_etags
        bare_etag = etag.strip('"')
        usual_form, other_form = (bare_etag, etag) if bare else (etag, bare_etag)
        try:
            return write(IfMatch=usual_form)["ETag"], b""
        except ClientError as error:
            # Ceph and DigitalOcean Spaces refuse a matching ETag in quotes. The other form is tried only
            # after such a refusal, because a server that cannot parse it might write unconditionally.
            if _status(error) != 412 or self._etag_of(client, key).strip('"') != bare_etag:
                raise
        done = write(IfMatch=other_form)
        self._bare_etags = not bare
        return done["ETag"], b""

    def _etag_of(self, client: Any, key: str) -> str:
        """Returns an object's ETag. It uses GET, because a failed HEAD request carries no error code."""
        got = client.get_object(Bucket=self._bucket, Key=key)
        got["Body"].close()
        return str(got["ETag"])

    def get(self, client: Any, _: bytes, key: str, start: int, length: int | None) -> tuple[str, bytes]:
        end = None if length is None else start + length
        span = {"Range": f"bytes={start}-{'' if end is None else max(end - 1, start)}"}
        try:
            got = client.get_object(
                Bucket=self._bucket, Key=key, **(span if start or end is not None else {})
            )
        except ClientError as error:
            if _status(error) != 416:
                raise
            return "", b""  # The range begins beyond the object's end.
        data = got["Body"].read()
        # A server that ignores Range sends the whole object.
        return got["ETag"], data[:length] if "ContentRange" in got else data[start:end]

    def list(self, client: Any, _: bytes, **query: str | int) -> tuple[Any, bytes]:
        page = client.list_objects_v2(Bucket=self._bucket, **query)
        objects = [
            (found["Key"], found["Size"], int(found["LastModified"].timestamp() * 1000))
            for found in page.get("Contents", ())
        ]
        folders = [found["Prefix"] for found in page.get("CommonPrefixes", ())]
        return (objects, folders, page["NextContinuationToken"] if page.get("IsTruncated") else None), b""

    def delete(self, client: Any, _: bytes, keys: tuple[str, ...]) -> tuple[None, bytes]:
        objects = {"Objects": [{"Key": key} for key in keys], "Quiet": True}
        for failed in client.delete_objects(Bucket=self._bucket, Delete=objects).get("Errors", ()):
            if failed.get("Code") != "NoSuchKey":
                status = 403 if failed.get("Code") == "AccessDenied" else 500
                raise ClientError({"Error": failed, "ResponseMetadata": {"HTTPStatusCode": status}}, "delete")
        return None, b""

    def location(self, client: Any, _: bytes) -> tuple[str | None, bytes]:
        return client.get_bucket_location(Bucket=self._bucket).get("LocationConstraint"), b""


def _md5(body: bytes) -> str:
    return base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()


def _add_md5(request: Any, **_: Any) -> None:
    if "Content-MD5" not in request.headers:
        request.headers["Content-MD5"] = _md5(request.body)


def _raise_if_throttled(response: Any, **_: Any) -> None:
    if response is not None and response[0].status_code == 429:
        raise _TooSoon


def _refuse_other_region(region: str, request: Any, **_: Any) -> None:
    """Raises _Redirected if a request is signed for another region. boto3 follows and caches redirects."""
    scope = re.search(r"/\d{8}/([^/]+)/\w+/aws4_request", str(request.headers.get("Authorization")))
    declared = "us-east-1" if region == "aws-global" else region
    if scope is not None and (signed := scope[1]).lower() != declared.lower():
        raise _Redirected(signed[:64])


def _status(error: ClientError) -> int:
    return int(error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 500))


def _classify_error(error: ClientError, *, conditional: bool) -> list[str]:
    """Maps an S3 error to a BucketError class name and a text. S3's own message may quote credentials."""
    code = error.response.get("Error", {}).get("Code", "")[:60]
    status = _status(error)
    if code in _ELSEWHERE or status == 301:
        kind = "NoBucket"
    elif code in ("NoSuchKey", "InvalidObjectState"):  # InvalidObjectState: a lifecycle rule archived it.
        kind = "Conflict" if conditional else "Missing"
    elif status == 429 or code in ("SlowDown", "TooManyRequests"):
        kind = "Throttled"
    elif conditional and status in (409, 412):
        kind = "Conflict"
    elif conditional and status == 501:
        kind = "NoConditions"
    else:
        kind = "NoVerdict" if status >= 500 or status in (408, 409) or code in _RETRIABLE_ERRORS else "Denied"
    asked = " when the role is assumed" if error.operation_name == "AssumeRole" else ""
    return [kind, f"the server answers {status} {code}{asked}"]


def main() -> None:
    calls = S3Calls(json.loads(sys.argv[1]))
    control = socket.socket(fileno=0)
    with contextlib.suppress(OSError):
        while descriptors := socket.recv_fds(control, 1, 1)[1]:
            threading.Thread(target=calls.serve, args=(socket.socket(fileno=descriptors[0]),)).start()
    os._exit(0)


if __name__ == "__main__":
    main()
