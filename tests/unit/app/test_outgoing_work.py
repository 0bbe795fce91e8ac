"""A rehearsal changes no key at a service, whichever code asks for it."""

import asyncio

import pytest

from rivven.app.metadata import offline_storage
from rivven.app.outgoing_work import OutgoingWork
from rivven.config.load import validate
from rivven.config.rehearsal import isolate
from rivven_keys.provider import KeyRefused
from tests.interop.key_services import kms_section
from tests.shipped.kms import ScriptedKms

LISTENERS = [{"name": "main", "bind": "127.0.0.1:0", "protocol": "sasl_plaintext"}]


@pytest.mark.medium
def test_rehearsal_neither_rotates_nor_destroys_at_the_key_service(tmp_path):
    async def ask(config):
        async with offline_storage(config) as (storage, _):
            provider = storage.encryption.provider
            with pytest.raises(KeyRefused, match="rehearsal"):
                provider.rotate("")
            with pytest.raises(KeyRefused, match="rehearsal"):
                provider.destroy(kms.make().arn)

    with ScriptedKms() as kms:
        storage = kms_section(kms.url, tmp_path)
        keys = {"data_dir": str(tmp_path / "trial"), "listeners": LISTENERS, "storage": storage}
        asyncio.run(ask(isolate(validate(keys, "a test"), keeps_ports=False)))
    assert {"Encrypt"} <= set(map(kms.operation, kms.requests)) <= {"Encrypt", "Decrypt", "DescribeKey"}


def test_only_a_rehearsal_refuses_the_transactional_id_of_a_source():
    config = validate({"listeners": LISTENERS}, "a test")
    production, rehearsal = OutgoingWork(config), OutgoingWork(isolate(config, keeps_ports=False))
    assert production.allows_transactional_id("connect.shop")
    assert not rehearsal.allows_transactional_id("connect.shop")
    assert rehearsal.allows_transactional_id("connect-cluster-shop")
