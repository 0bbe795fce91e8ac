"""Nonces of what a single broker's files do not show: secrets of clusters, bridges and backups."""

import os
from types import SimpleNamespace
from uuid import UUID

import pytest

from rivven.features.bridges.credentials import seal_properties
from rivven.features.tiered_storage.backup import object_format
from rivven.keys.secret_sharing import sealed_secret
from rivven.keys.topic_keyring import TopicKey
from rivven.log.encryption.sealing import SegmentHeader

KEY = bytes(range(32))
SECRET = b"plaintext-canary" * 2


def shared_secret():
    links = SimpleNamespace(derived_keys=lambda _purpose: {"current": KEY})
    return sealed_secret("name", SECRET, links).sealed["current"]


def bridge_credentials():
    [sealed] = seal_properties({"sasl.password": SECRET.decode()}, UUID(int=1), [KEY], os.urandom).values()
    return sealed


def backup_object():
    label = object_format.Label(cluster_id="cluster", generation=1, node=1, taken_ms=0)
    return object_format.seal(label, KEY, SECRET).partition(b"\n")[2]


def rewrapped_data_key():
    header = SegmentHeader(1, UUID(int=1), 0, bytes(16), bytes(16), bytes(60))
    return TopicKey(bytes(16), bytearray(KEY)).rewrapped(header, bytearray(SECRET), os.urandom).wrapped_key


@pytest.mark.parametrize("encrypt", [shared_secret, bridge_credentials, backup_object, rewrapped_data_key])
def test_secret_is_encrypted_with_a_new_nonce_each_time(encrypt):
    first, second = encrypt(), encrypt()
    assert SECRET not in first
    assert first[:12] != second[:12]
