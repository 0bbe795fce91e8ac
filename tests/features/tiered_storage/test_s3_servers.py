"""Habits of S3 servers that SeaweedFS does not have, against a fake on loopback."""

import hashlib
import os
import re
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

import pytest

from rivven.clock import SystemClock
from rivven.config.storage import RemoteConfig
from rivven.remote.bucket import Conflict, Denied, Throttled, WrongRegion
from rivven.remote.faults import BucketFaults
from rivven.remote.probe import BucketProbe
from rivven.remote.s3 import S3Bucket
from tests.conformance.client import Client
from tests.features.tiered_storage.backups import FEW_PARTITIONS, backed_up, wait_for_backup
from tests.features.tiered_storage.tiered import QUICK, TIERED, consume, segments
from tests.shipped.broker import ShippedBroker
from tests.shipped.kms import environment

pytestmark = pytest.mark.slow

HOME, FAR = "eu-central-1", "ap-south-1"


class FakeS3(ThreadingHTTPServer):
    """It denies GetBucketLocation. Its redirects name only a region, so boto3 stays at this address."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.objects, self.writes, self.users, self.expired = {}, [], [], set()
        self.region, self.etag_form, self.ignores_other_forms = HOME, '"{}"', False
        self.gap_s, self.written_at, self.throttled = 0, {}, []

    def answer(self, method, path, headers, body):
        user, _, region = headers["Authorization"].partition("Credential=")[2].split("/")[:3]
        address = urlsplit(path)
        key, query = address.path.removeprefix("/logs/"), dict(parse_qsl(address.query))
        self.users.append(user)
        if method != "GET":
            self.writes.append(region)
        if user in self.expired:
            return error(400, "ExpiredToken")
        if address.query == "location":
            return error(403, "AccessDenied")
        if region != self.region:
            return *error(301, "PermanentRedirect")[:2], {"x-amz-bucket-region": self.region}
        if method == "POST":
            for each in re.findall("<Key>(.*?)</Key>", body.decode()):
                self.objects.pop(each, None)
            return 200, b"<DeleteResult/>", {}
        if "list-type" in query:
            return 200, self._listing(query.get("prefix", ""), "delimiter" in query), {}
        if method == "PUT":
            return self._put(key, headers, body)
        if key not in self.objects:
            return error(404, "NoSuchKey")
        return 200, self.objects[key], {"ETag": f'"{self._etag(key)}"'}

    def _etag(self, key):
        return hashlib.sha256(self.objects[key]).hexdigest() if key in self.objects else None

    def _put(self, key, headers, body):
        if key in self.written_at and time.monotonic() - self.written_at[key] < self.gap_s:
            self.throttled.append(key)
            return error(429, "TooManyRequests")
        self.written_at[key] = time.monotonic()
        match = headers["If-Match"]
        if match and self.ignores_other_forms and match != self.etag_form.format(match.strip('"')):
            match = None
        stale = match and match != self.etag_form.format(self._etag(key))
        if stale or (headers["If-None-Match"] and key in self.objects):
            return error(412, "PreconditionFailed")
        self.objects[key] = body
        return 200, b"", {"ETag": f'"{self._etag(key)}"'}

    def _listing(self, prefix, shallow):
        rows = set()
        for key, content in list(self.objects.items()):
            folder, slash, _ = key.removeprefix(prefix).partition("/")
            if key.startswith(prefix) and shallow and slash:
                rows.add(f"<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
            elif key.startswith(prefix):
                facts = f"<Size>{len(content)}</Size><LastModified>2099-01-01T00:00:00Z</LastModified>"
                rows.add(f"<Contents><Key>{key}</Key>{facts}</Contents>")
        return f"<ListBucketResult>{''.join(rows)}</ListBucketResult>".encode()


def error(status, code):
    return status, f"<Error><Code>{code}</Code></Error>".encode(), {}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle_one(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, body, headers = self.server.answer(self.command, self.path, self.headers, body)
        self.send_response_only(status)
        for name, value in (headers | {"Content-Length": len(body)}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_POST = handle_one


@pytest.fixture
def s3(monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_") or name.upper().endswith("_PROXY")]:
        monkeypatch.delenv(name)
    for name, value in environment().items():
        monkeypatch.setenv(name, value)
    with FakeS3() as server:
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        yield server
        server.shutdown()


@pytest.fixture
async def bucket(s3, request):
    opened = S3Bucket(
        RemoteConfig(bucket="logs", region=getattr(request, "param", HOME), endpoint_url=s3.url)
    )
    yield opened
    await opened.close()


def probe_of(bucket, faults):
    return BucketProbe(bucket, "logs", faults, SystemClock(), os.urandom)


async def test_s3_client_sends_etags_quoted_or_unquoted_as_the_server_expects(s3, bucket):
    # The last server would write unconditionally if it got a bare ETag.
    for s3.etag_form, s3.ignores_other_forms in (("{}", False), ('"{}"', False), ('"{}"', True)):
        first = await bucket.put("head", b"first")
        second = await bucket.put("head", b"second", if_match=first)
        with pytest.raises(Conflict):
            await bucket.put("head", b"stale", if_match=first)
        s3.writes.clear()
        await bucket.put("head", b"third", if_match=second)
        assert (len(s3.writes), s3.objects["head"]) == (1, b"third")
        assert await probe_of(bucket, BucketFaults()).probe_once()


async def test_s3_redirects_are_followed_for_reads_but_not_for_writes(s3, bucket):
    faults, audited = BucketFaults(), []
    probe = probe_of(bucket, faults)
    probe.check_location = audited.append
    await bucket.put("old", b"kept")
    s3.region = FAR
    for _ in ("redirected", "remembered by boto3"):
        with pytest.raises(WrongRegion, match=FAR):
            await bucket.put("new", bytes(2 << 20))
        with pytest.raises(WrongRegion, match=FAR):
            await bucket.delete(["old"])
        assert (await bucket.get("old")).data == b"kept"
    assert not await probe.probe_once() and faults.open["logs"][0] == "wrong_region" and audited == [FAR]
    assert set(s3.writes) == {HOME}
    s3.region = HOME
    assert await probe.probe_once() and not faults.open


@pytest.mark.parametrize("bucket", [None], indirect=True)
async def test_without_a_configured_region_boto3_finds_the_bucket(s3, bucket):
    assert await probe_of(bucket, BucketFaults()).probe_once()


async def test_bucket_client_picks_up_renewed_credentials(s3, bucket, tmp_path, monkeypatch):
    shared, issued = tmp_path / "credentials", tmp_path / "issued.json"
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(shared))
    for user in ("OLD", "NEW"):
        shared.write_text(f"[default]\naws_access_key_id = {user}\naws_secret_access_key = secret\n")
        await bucket.list("")
    program = f"""{sys.executable} -c 'print(open("{issued}").read())'"""
    shared.write_text(f"[default]\ncredential_process = {program}\n")
    for user in ("FIRST", "SECOND"):
        issued.write_text(f'{{"Version": 1, "AccessKeyId": "{user}", "SecretAccessKey": "secret"}}')
        await bucket.list("")
        s3.expired.add(user)
        with pytest.raises(Denied, match="ExpiredToken"):
            await bucket.list("")
    # Each has one request that succeeds, and boto3's three attempts of the one that is refused as expired.
    assert s3.users == ["OLD", "NEW", *4 * ["FIRST"], *4 * ["SECOND"]]


async def test_rate_limited_s3_write_is_distinguished_from_an_outage(s3, bucket):
    s3.gap_s = 3600
    first = await bucket.put("head", b"first")
    with pytest.raises(Throttled, match="429"):
        await bucket.put("head", b"second", if_match=first)
    assert s3.throttled == ["head"], "boto3 does not repeat it"


@pytest.mark.nightly
@pytest.mark.interop
@pytest.mark.timeout(400)
def test_broker_works_with_an_s3_store_limited_to_one_write_a_second_per_key(s3, tmp_path):
    s3.gap_s, values = 1, [b"%d" % number * 6000 for number in range(10)]
    (tmp_path / "secret").write_text("secret")
    remote = {"bucket": "logs", "prefix": "prod/", "region": HOME, "endpoint_url": s3.url}
    remote |= dict.fromkeys(("access_key_id", "secret_access_key"), f"file:{tmp_path / 'secret'}")
    extra = backed_up(remote | {"backup": True, "backup_interval": 0.5})
    with ShippedBroker(tmp_path / "broker", settings=QUICK | FEW_PARTITIONS, extra=extra) as broker:
        with Client(broker.connection()) as client:
            topic_id = client.topic_id(topic := client.create_topic(**TIERED))
            for value in values:
                client.produced(topic, value)
        broker.until(lambda: segments(broker, topic_id)[0] > 0)
        wait_for_backup(broker)
        assert consume(broker.connection(), topic) == {0: list(enumerate(values))}
        assert broker.stop() == 0 and "RivvenRemoteFault" not in broker.logged()
        assert "the backup may lack" not in broker.logged()
    assert all("/probe/" in key for key in s3.throttled) and len(s3.throttled) <= 1


@pytest.mark.nightly
@pytest.mark.interop
def test_broker_tiers_with_unquoted_etags_and_stops_writing_after_an_s3_redirect(s3, tmp_path):
    s3.etag_form, values = "{}", [b"%d" % number * 6000 for number in range(10)]
    (tmp_path / "secret").write_text("secret")
    remote = {"bucket": "logs", "prefix": "prod/", "region": HOME, "endpoint_url": s3.url}
    remote |= dict.fromkeys(("access_key_id", "secret_access_key"), f"file:{tmp_path / 'secret'}")
    with ShippedBroker(tmp_path / "broker", settings=QUICK, extra={"storage": {"remote": remote}}) as broker:
        with Client(broker.connection()) as client:
            topic_id = client.topic_id(topic := client.create_topic(**TIERED))
            for value in values:
                client.produced(topic, value)
        broker.until(lambda: segments(broker, topic_id) == [9])
        s3.region = FAR
        broker.restart()
        with Client(broker.connection()) as client:
            for value in values:
                client.produced(topic, value)
        broker.until(lambda: broker.metric('rivven_remote_faults{reason="wrong_region"}'))
        assert consume(broker.connection(), topic) == {0: list(enumerate(values * 2))}
        assert f"redirects to {FAR}" in broker.logged() and segments(broker, topic_id)[0] == 9
    assert set(s3.writes) == {HOME}
