"""API tokens and their users in memory."""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from rivven.cluster.metadata.token_records import HashedSecret, Token
from rivven.identity.authenticator import Authenticated, Rejected
from rivven.identity.tokens.token_authentication import TokenAuthentication
from rivven.identity.tokens.token_format import (
    NewToken,
    TokenHashKey,
    TokenHashKeys,
    new_token,
    token_verifiers,
)
from rivven.types import Principal

NOW = 1_700_000_000_000
KEY = TokenHashKey(b"k" * 32)
SALT = b"s" * 32


@dataclass
class User:
    enabled: bool = True
    groups: tuple[str, ...] = ("staff",)


class Store:
    """Tokens and users; also notes uses."""

    def __init__(self) -> None:
        self.tokens: dict[str, Token] = {}
        self.users: dict[str, User] = {"alice": User()}
        self.uses: list[tuple[str, int, str]] = []
        self.keys = TokenHashKeys(b"k" * 32)
        self.authentication = TokenAuthentication(
            lambda: self,
            _Users(self.users),
            self.keys,
            lambda *use: self.uses.append(use),
            realm_of=lambda _token: "",
        )

    def find(self, token_id: str) -> Token | None:
        return self.tokens.get(token_id)

    def make(self, *, key: TokenHashKey = KEY, **changes: Any) -> NewToken:
        new = new_token(os.urandom)
        values: dict[str, Any] = {
            "owner": Principal("User", "alice"),
            "creator": Principal("User", "alice"),
            "label": "",
            "issued_at_ms": NOW,
            "expires_at_ms": NOW + 1000,
            "max_expires_at_ms": NOW + 5000,
            "local_owner": True,
        }
        secret = stored(new.secret, key)
        self.tokens[new.token_id] = Token(new.token_id, secret=secret, **(values | changes))
        return new

    def change(self, new: NewToken, **changes: Any) -> None:
        self.tokens[new.token_id] = replace(self.tokens[new.token_id], **changes)

    def verify(self, text: str, host: str = "10.1.2.3", now_ms: int = NOW) -> Authenticated | Rejected:
        return self.authentication.verify(text, host=host, now_ms=now_ms)

    def accepted(self, text: str, **where: Any) -> Authenticated:
        result = self.verify(text, **where)
        assert isinstance(result, Authenticated), result
        return result

    def refused(self, text: str, **where: Any) -> str:
        result = self.verify(text, **where)
        assert isinstance(result, Rejected)
        assert (result.token, result.text) == (b"", ""), "the peer hears what everybody hears"
        return result.reason


class _Users:
    def __init__(self, users: dict[str, User]) -> None:
        self._users = users

    def find(self, name: str) -> User | None:
        return self._users.get(name)


def stored(secret: bytes, key: TokenHashKey = KEY) -> HashedSecret:
    return HashedSecret(key.digest(secret), key.key_id, token_verifiers(secret, SALT))
