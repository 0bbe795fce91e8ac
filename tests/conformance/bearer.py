"""A broker that takes OAUTHBEARER, and logins to it over the raw wire."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from rivven.protocol.api import ApiKey
from rivven.protocol.messages import MetadataRequest, SaslHandshakeRequest
from tests.conformance.process import LogTail
from tests.conformance.wire import Refused, Wire
from tests.shipped.broker import ShippedBroker

MECHANISM = "OAUTHBEARER"
REFUSAL = '{"status":"invalid_token"}'
LISTENER = {
    "name": "sasl_ssl",
    "bind": "127.0.0.1:0",
    "protocol": "sasl_ssl",
    "sasl": [MECHANISM, "SCRAM-SHA-256"],
}


def broker_for(directory: Path, *issuers: dict[str, Any], **oidc: Any) -> ShippedBroker:
    return ShippedBroker(
        directory,
        settings={
            "connection.failed.authentication.delay.ms": 0
        },  # dozens of failures, each longer than before
        extra={"listeners": [dict(LISTENER)], "auth": {"oidc": {"issuers": list(issuers), **oidc}}},
    )


def message(token: str, authzid: str = "") -> bytes:
    return f"n,{authzid},\x01auth=Bearer {token}\x01\x01".encode()


def login(broker: ShippedBroker, token: str, authzid: str = "") -> Wire:
    """An authenticated connection. Raises Refused with what the broker says at the very end."""
    wire = Wire(broker.connection(), login=False)
    try:
        handshake = wire.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism=MECHANISM))
        assert handshake.error_code == 0, handshake.mechanisms
        answer = wire.token(message(token, authzid))
        if answer:
            assert answer.decode() == REFUSAL
            wire.token(b"\x01")
            raise AssertionError("refused, and then not")
    except BaseException:
        wire.close()
        raise
    return wire


def works(wire: Wire) -> bool:
    """Whether the connection answers an ordinary request."""
    return wire.call(ApiKey.METADATA, 12, MetadataRequest(topics=[])).cluster_id is not None


def refusal(broker: ShippedBroker, token: str, authzid: str = "") -> str:
    """Try to log in; returns what the operator reads of it, the peer being told always the same."""
    log = LogTail(broker)
    with pytest.raises(Refused) as caught:
        login(broker, token, authzid)
    assert (caught.value.code, caught.value.text) == (58, REFUSAL)
    log.wait_for("authentication from")
    return "\n".join(log.lines())


def put(path: Path, text: str) -> None:
    """Replace a file by rename. A file of issuers that is empty for a while is valid, and trusts nobody."""
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)
