"""A bucket of moto, as its owner sees it."""

import json
from contextlib import contextmanager

from tests.features.tiered_storage.rehearsals import ReadOnlyProxy
from tests.shipped.kms import ACCESS_KEY, REGION

READING, WRITING = ["s3:GetObject"], ["s3:PutObject"]
_PREFIX = "prod/"


class Bucket:
    """Keys and folders are those below the broker's prefix."""

    def __init__(self, s3, name):
        self._s3, self._name = s3, name
        self.url = s3.meta.endpoint_url
        self.denied = []
        """The actions that the bucket's policy denies at present."""
        s3.create_bucket(Bucket=name, CreateBucketConfiguration={"LocationConstraint": REGION})

    def write_settings(self, directory):
        """Writes the credentials into `directory`, and returns the section `storage.remote`."""
        section = {"bucket": self._name, "prefix": _PREFIX, "region": REGION, "endpoint_url": self.url}
        for name, text in zip(("access_key_id", "secret_access_key"), ACCESS_KEY, strict=True):
            (directory / name).touch(0o600)
            (directory / name).write_text(text)
            section[name] = f"file:{directory / name}"
        return section

    @contextmanager
    def only_read(self):
        """Gives the endpoint for a rehearsal, which must send no write there."""
        with ReadOnlyProxy(self.url) as proxy:
            yield proxy.url
        assert proxy.refused == []

    def deny(self, actions, folder):
        resource = f"arn:aws:s3:::{self._name}/{_PREFIX}{folder}*"
        statement = {"Effect": "Deny", "Principal": "*", "Action": actions, "Resource": resource}
        policy = {"Version": "2012-10-17", "Statement": [statement]}
        self._s3.put_bucket_policy(Bucket=self._name, Policy=json.dumps(policy))
        self.denied = actions

    def allow_all(self):
        self._s3.delete_bucket_policy(Bucket=self._name)
        self.denied = []

    def keys(self, folder):
        pages = self._s3.get_paginator("list_objects_v2").paginate(Bucket=self._name, Prefix=_PREFIX + folder)
        return [each["Key"].removeprefix(_PREFIX) for page in pages for each in page.get("Contents", ())]

    def read(self, key):
        return self._s3.get_object(Bucket=self._name, Key=_PREFIX + key)["Body"].read()

    def delete(self, keys):
        for key in keys:
            self._s3.delete_object(Bucket=self._name, Key=_PREFIX + key)
