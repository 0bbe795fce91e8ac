"""A cluster's certificate is valid only if each part is, and if it has all the parts that they name."""

import json
import os
import zlib
from uuid import uuid4

import pytest

from rivven.cluster.metadata.key_operations import KeyOrder
from rivven.keys.cluster.erasure_certificate import ClusterErasure
from rivven.keys.key_file import PrivateOsFiles
from rivven.keys.secrets import Secrets
from rivven.keys.shredding.certificate import CertificateRefused, verify_with_parts
from rivven.keys.shredding.record import Erasure, OldKek
from rivven.keys.shredding.signing import ErasureSigning

ORDER = KeyOrder(uuid4().hex, "shred", "orders", uuid4())


def test_cluster_erasure_certificate_is_valid_only_if_every_nodes_certificate_in_it_is(tmp_path):
    one, two = (
        ErasureSigning(Secrets(PrivateOsFiles(), f"{tmp_path}/{key}", os.urandom), os.urandom) for key in "12"
    )
    pems = [signing.public_keys()[0].pem.encode() for signing in (one, two)]

    def whole(order_id=ORDER.id, until_ms=None, signers=((2, two), (1, one)), waiting=(), lost=(), **changes):
        keks, parts = (OldKek("", "k1", True, until_ms),), []
        facts = ("part", "cluster", ORDER.topic_id, "orders", "admin", 0, "file", (), (), keks, False)
        for node, signing in signers:
            owner = {"certificate_id": order_id, "node": node, "nodes": [1, 2]}
            part = json.loads(signing.certificate(Erasure(*facts, finished_ms=1, part_of=owner))) | changes
            parts.append(zlib.compress(json.dumps(part).encode()))
        return one.signed(ClusterErasure("cluster", ORDER, parts, list(waiting), list(lost)).fields())

    assert verify_with_parts(whole(), b"".join(pems)).fields["state"] == "complete"
    for excuse in ("waiting", "lost"):
        verify_with_parts(whole(signers=[(2, two)], **{excuse: [1]}), b"".join(pems))
    for content, keys, reason in [
        (whole(), pems[:1], "part 1: the certificate was signed with key"),
        (whole(topic_keys=["more"]), pems, "part 1: the signature does not match"),
        (whole(order_id="other"), pems, "another erasure"),
        (whole(until_ms=9), pems, "part 1 is not complete"),
        (whole(signers=[(2, two)]), pems, "the part of node 1 is missing"),
        (whole(signers=[(1, one), (2, one)]), pems, "part 2 is signed with the key of node 1"),
    ]:
        with pytest.raises(CertificateRefused, match=reason):
            verify_with_parts(content, b"".join(keys))
