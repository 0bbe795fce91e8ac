"""A broker whose bucket fails the probe says so, keeps its segments, and uploads once that is mended."""

import http.client
import threading
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.conformance.client import Client
from tests.features.tiered_storage.seaweed import BUCKET, Seaweed
from tests.features.tiered_storage.tiered import QUICK, TIERED, consume, segments
from tests.shipped.authority import Authority
from tests.shipped.broker import ShippedBroker
from tests.unit.keys.scripted_aws import ROLE, ScriptedAws

pytestmark = [pytest.mark.nightly, pytest.mark.interop]

VALUES = [b"%d" % number * 6000 for number in range(10)]


@contextmanager
def careless_proxy(seaweed, mended):
    """Until `mended` is set, it writes whatever the conditions say."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def forward(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if self.command == "PUT" and not mended.is_set():
                done = seaweed.client.put_object(Bucket=BUCKET, Key=self.path.split("/", 2)[2], Body=body)
                status, headers, body = 200, [("ETag", done["ETag"])], b""
            else:
                with closing(http.client.HTTPConnection("127.0.0.1", seaweed.port)) as link:
                    link.request(self.command, self.path, body, dict(self.headers))
                    answer = link.getresponse()
                    status, headers, body = answer.status, answer.getheaders(), answer.read()
            self.send_response_only(status)
            for name, value in headers:
                if name.lower() in ("etag", "content-range"):
                    self.send_header(name, value)
            self.send_header("Content-Length", len(body))
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_PUT = do_POST = forward

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def fails_until_mended(directory, seaweed, remote, reason, words, mend):
    broker = ShippedBroker(directory, settings=QUICK, extra={"storage": {"remote": remote}})
    metric = f'rivven_remote_faults{{reason="{reason}"}}'
    with broker, Client(broker.connection()) as client:
        topic = client.create_topic(**TIERED)
        for value in VALUES:
            client.produced(topic, value)
        broker.until(lambda: broker.metric(metric) and words in broker.logged())
        assert segments(broker, client.topic_id(topic)) == [0, 3, 6, 9]
        assert all("/probe/" in key for key in seaweed.keys(remote["prefix"]))
        mend()
        broker.until(lambda: segments(broker, client.topic_id(topic)) == [9] and not broker.metric(metric))
        assert consume(broker.connection(), topic) == {0: list(enumerate(VALUES))}
        assert seaweed.secret not in broker.logged()


def test_bucket_probe_reports_missing_rights_and_uploads_resume_once_granted(tmp_path, seaweed):
    (user := tmp_path / "user").write_text("reader")
    remote, words = seaweed.settings(access_key_id=f"file:{user}"), "403 AccessDenied. Check the credentials"
    fails_until_mended(
        tmp_path / "broker", seaweed, remote, "denied", words, lambda: user.write_text("writer")
    )


def test_bucket_probe_reports_an_untrusted_certificate_until_it_is_trusted(tmp_path, seaweed):
    (trusted := tmp_path / "ca.crt").write_bytes(Authority().pem)
    remote = seaweed.settings(endpoint_url=seaweed.tls_url, ca_path=str(trusted))
    fails_until_mended(
        tmp_path / "broker",
        seaweed,
        remote,
        "unreachable",
        "CERTIFICATE_VERIFY_FAILED",
        lambda: trusted.write_bytes(seaweed.authority.pem),
    )


class TokenService(ScriptedAws):
    """It lends the writer's credentials once `secret` is set. SeaweedFS takes no foreign session token."""

    secret = None

    def answer(self, request):
        if self.secret is None:
            return 403, b"<ErrorResponse><Error><Code>AccessDenied</Code></Error></ErrorResponse>"
        return 200, (
            "<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>writer</AccessKeyId>"
            f"<SecretAccessKey>{self.secret}</SecretAccessKey><SessionToken></SessionToken>"
            "<Expiration>2999-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleResult></AssumeRoleResponse>"
        ).encode()


def test_bucket_probe_reports_a_role_that_cannot_be_assumed(tmp_path, seaweed, monkeypatch):
    with TokenService() as service:
        monkeypatch.setenv("AWS_ENDPOINT_URL_STS", service.url)
        remote, words = seaweed.settings("reader", role_arn=ROLE), "403 AccessDenied when the role is assumed"
        fails_until_mended(
            tmp_path, seaweed, remote, "denied", words, lambda: setattr(service, "secret", seaweed.secret)
        )


def test_tiering_works_on_a_versioned_bucket_and_deleted_objects_leave_versions(tmp_path):
    with Seaweed(tmp_path / "seaweed") as seaweed:
        seaweed.client.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
        remote = seaweed.settings()
        broker = ShippedBroker(tmp_path / "broker", settings=QUICK, extra={"storage": {"remote": remote}})
        with broker.unharmed(), Client(broker.connection()) as client:
            topic = client.create_topic(**TIERED)
            folder = f"{remote['prefix']}{client.topic_id(topic)}"
            for value in VALUES:
                client.produced(topic, value)
            broker.until(lambda: segments(broker, client.topic_id(topic)) == [9])
            assert consume(broker.connection(), topic) == {0: list(enumerate(VALUES))}
            client.delete_topic(topic)
            broker.until(lambda: not seaweed.keys(folder))
        assert seaweed.client.list_object_versions(Bucket=BUCKET, Prefix=folder)["Versions"]


def test_bucket_probe_reports_ignored_conditional_writes_until_the_server_is_fixed(tmp_path, seaweed):
    with careless_proxy(seaweed, mended := threading.Event()) as url:
        remote, words = seaweed.settings(endpoint_url=url), "in spite of If-None-Match"
        fails_until_mended(tmp_path, seaweed, remote, "conditions_ignored", words, mended.set)
