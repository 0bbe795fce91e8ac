"""Delegation tokens over the raw wire: made, seen, used and ended."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.conformance.answers import error_codes
from tests.conformance.client import Client
from tests.shipped.connection import Account, Connection

MECHANISMS = ["SCRAM-SHA-256", "SCRAM-SHA-512"]
Create = m.CreateDelegationTokenRequest


def create(client: Client, version: int = 3, **values: Any) -> Any:
    """The whole answer."""
    values.setdefault("max_lifetime_ms", -1)
    return client.call(ApiKey.CREATE_DELEGATION_TOKEN, version, Create(**values))


def made(client: Client, **values: Any) -> Any:
    answer = create(client, **values)
    assert answer.error_code == 0
    return answer


def expire(client: Client, secret: bytes, period_ms: int = -1) -> Any:
    request = m.ExpireDelegationTokenRequest(hmac=secret, expiry_time_period_ms=period_ms)
    return client.call(ApiKey.EXPIRE_DELEGATION_TOKEN, 2, request)


def seen(client: Client, *owners: str) -> dict[str, Any]:
    """What a client sees: of everybody, or of the owners named."""
    named = [
        m.DescribeDelegationTokenRequest.DescribeDelegationTokenOwner(
            principal_type="User", principal_name=owner
        )
        for owner in owners
    ]
    request = m.DescribeDelegationTokenRequest(owners=named or None)
    answer = client.call(ApiKey.DESCRIBE_DELEGATION_TOKEN, 3, request)
    assert answer.error_code == 0
    return {token.token_id: token for token in answer.tokens}


def account_of(token: Any) -> Account:
    """How a client that knows tokenauth logs in."""
    return Account(token.token_id, base64.b64encode(token.hmac).decode())


def delete_user(admin: Client, name: str) -> None:
    for mechanism in (1, 2):
        one = m.AlterUserScramCredentialsRequest.ScramCredentialDeletion(name=name, mechanism=mechanism)
        request = m.AlterUserScramCredentialsRequest(deletions=[one])
        assert set(error_codes(admin.call(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, 0, request))) == {0}


@contextmanager
def logged_in(connection: Connection, token: Any, mechanism: str = MECHANISMS[0]) -> Iterator[Client]:
    with Client(connection, login=False) as client:
        client.login(account_of(token), mechanism, token_auth=True)
        yield client
