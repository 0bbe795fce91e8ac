"""SeaweedFS, a real S3 server on loopback: one for each process of pytest, and a prefix for each test."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import subprocess
import uuid
from pathlib import Path

import pytest

from tests.deployment.programs import program
from tests.shipped.authority import Authority
from tests.shipped.ports import free_port
from tests.shipped.waiting import until

BUCKET = "logs"
REGION = "eu-central-1"
USERS = {"writer": ["Admin", "Read", "Write", "List"], "reader": ["Read", "List"]}

RUNNING = pytest.StashKey["Seaweed"]()
"""Where the session keeps its server."""


class Seaweed:
    """A context manager. `client` is boto3's, for looking at objects and spoiling them."""

    def __init__(self, folder: Path) -> None:
        import boto3
        from botocore.config import Config

        self.folder = folder
        self.port = free_port()
        self._grpc = {part: free_port() for part in ("master", "volume", "filer", "s3")}
        self.url = f"http://127.0.0.1:{self.port}"
        self._tls_port, self.authority = free_port(), Authority()
        self.tls_url = f"https://127.0.0.1:{self._tls_port}"
        self.secret = uuid.uuid4().hex
        limits = Config(retries={"total_max_attempts": 1}, request_checksum_calculation="when_required")
        self.client = boto3.Session("writer", self.secret, region_name=REGION).client(
            "s3", endpoint_url=self.url, config=limits
        )

    def __enter__(self):
        users = [
            {"name": name, "credentials": [{"accessKey": name, "secretKey": self.secret}], "actions": actions}
            for name, actions in USERS.items()
        ]
        (self.folder / "data").mkdir(parents=True)
        # In its first 15 s, this version takes no write once a volume with a number above 0 exists.
        (self.folder / f"data/{BUCKET}_0.dat").write_bytes(b"\3" + bytes(7))
        (self.folder / f"data/{BUCKET}_0.idx").touch()
        (self.folder / "s3.json").write_text(json.dumps({"identities": users}))
        for name, text in (("secret", self.secret), *((name, name) for name in USERS)):
            (self.folder / name).touch(0o600)
            (self.folder / name).write_text(text)
        self.authority.issue(addresses=["127.0.0.1"]).write(self.folder, "s3")
        environment = {"HOME": str(self.folder), "WEED_MASTER_VOLUME_GROWTH_COPY_1": "1"}
        with (self.folder / "weed.log").open("w") as log:
            self.process = subprocess.Popen(
                self._command(), cwd=self.folder, env=environment, stdout=log, stderr=log
            )
        try:
            until(self._takes_objects, why=(self.folder / "weed.log").read_text)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        self.client.close()
        for part, port in self._grpc.items():  # No option moves these.
            Path(f"/tmp/seaweedfs-{part}-grpc-{port}.sock").unlink(missing_ok=True)

    def _command(self):
        ports = [f"-{part}.port.grpc={port}" for part, port in self._grpc.items()]
        ports += [f"-{part}.port={free_port()}" for part in ("master", "volume", "filer")]
        options = (
            "-ip=127.0.0.1 -ip.bind=127.0.0.1 -dir=data -master.telemetry=false -master.peers=none "
            "-master.volumeSizeLimitMB=8192 -volume.max=32 -volume.minFreeSpace=0 "
            f"-filer.localSocket=filer.sock -s3 -s3.port={self.port} -s3.port.iceberg=0 -s3.iam=false "
            "-s3.config=s3.json -s3.localSocket=s3.sock "
            f"-s3.port.https={self._tls_port} -s3.cert.file=s3.crt -s3.key.file=s3.key"
        )
        ends_with_pytest = [found, "--pdeathsig=KILL"] if (found := shutil.which("setpriv")) else []
        return [*ends_with_pytest, program("weed"), "server", *ports, *options.split()]

    def _takes_objects(self):
        from botocore.exceptions import BotoCoreError, ClientError

        assert self.process.poll() is None, (self.folder / "weed.log").read_text()
        with contextlib.suppress(BotoCoreError, ClientError):
            if not self.client.list_buckets()["Buckets"]:
                self.client.create_bucket(Bucket=BUCKET)
            return self.client.put_object(Bucket=BUCKET, Key="ready", Body=bytes(4096))

    def settings(self, user="writer", **more):
        """The section `storage.remote`, with a new prefix."""
        return {
            "bucket": BUCKET,
            "prefix": f"{uuid.uuid4().hex[:12]}/",
            "region": REGION,
            "endpoint_url": self.url,
            "access_key_id": f"file:{self.folder / user}",
            "secret_access_key": f"file:{self.folder / 'secret'}",
        } | more

    def keys(self, prefix):
        """Whole keys, with the prefix."""
        pages = self.client.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix=prefix)
        return sorted(found["Key"] for page in pages for found in page.get("Contents", ()))

    def read(self, key):
        return self.client.get_object(Bucket=BUCKET, Key=key)["Body"].read()

    def write(self, key, data):
        self.client.put_object(Bucket=BUCKET, Key=key, Body=data)

    def delete(self, key):
        self.client.delete_object(Bucket=BUCKET, Key=key)

    @contextlib.contextmanager
    def stopped(self):
        """The server accepts connections, and answers nothing."""
        os.kill(self.process.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self.process.pid, signal.SIGCONT)
