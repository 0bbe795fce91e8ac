"""The node that puts a cluster's certificate together cannot vouch for the parts of others."""

import json
import os
import zlib
from uuid import uuid4

import pytest

from rivven.cluster.metadata.key_orders import KeyOrder
from rivven.keys.cluster.certificate import ClusterErasure
from rivven.keys.erasure import Erasure, OldKek
from rivven.keys.erasure_certificate import CertificateRefused, verify_whole
from rivven.keys.erasure_signing import ErasureSigning
from rivven.keys.key_file import PrivateFiles
from rivven.keys.secrets import Secrets

ORDER = KeyOrder(uuid4().hex, "shred", "orders", uuid4())


def test_each_part_is_checked(tmp_path):
    one, two = (
        ErasureSigning(Secrets(PrivateFiles(), f"{tmp_path}/{key}", os.urandom), os.urandom) for key in "12"
    )
    pems = [signing.public_keys()[0].pem.encode() for signing in (one, two)]

    def whole(order_id=ORDER.id, until_ms=None, **changes):
        keks, owner = (OldKek("", "k1", True, until_ms),), {"certificate_id": order_id, "node": 2}
        facts = ("part", "cluster", ORDER.topic_id, "orders", "admin", 0, "file", (), (), keks, False)
        part = json.loads(two.certificate(Erasure(*facts, finished_ms=1, part_of=owner))) | changes
        return one.signed(
            ClusterErasure("cluster", ORDER, [zlib.compress(json.dumps(part).encode())], [], []).fields()
        )

    assert verify_whole(whole(), b"".join(pems)).fields["state"] == "complete"
    for content, keys, reason in [
        (whole(), pems[:1], "part 1: it was signed with key"),
        (whole(topic_keys=["more"]), pems, "part 1: the signature does not match"),
        (whole(order_id="other"), pems, "another erasure"),
        (whole(until_ms=9), pems, "part 1 is not complete"),
    ]:
        with pytest.raises(CertificateRefused, match=reason):
            verify_whole(content, b"".join(keys))
