"""SASL PLAIN (RFC 4616) as an `Authenticator`: one message with user and password, over TLS only.

    message = [authzid] NUL authcid NUL password

`password_check_queue` checks the password and recognises API tokens. This module only parses the message,
and refuses it unread if others could have read it in transit.
"""

from __future__ import annotations

from rivven.identity.authenticator import (
    AuthContext,
    Authenticator,
    Credentials,
    Deferred,
    Entropy,
    Rejected,
    Step,
)
from rivven.identity.authenticator_services import AuthenticationServices, Passwords

MESSAGE_BYTES_MAX = 16_384
"""The size limit of a PLAIN message. It fits any API token, and the longest name and password.

Limit (Authentication): message of PLAIN, in bytes. Refusal: `SASL_AUTHENTICATION_FAILED` (58).
"""


class PlainAuthenticator:
    """One SASL PLAIN exchange, which consists of a single client message."""

    def __init__(self, context: AuthContext, passwords: Passwords) -> None:
        self._context = context
        self._passwords = passwords
        self._over = False

    def step(self, token: bytes, now_ms: int) -> Step | Deferred:
        """Parse the client's single PLAIN message and defer the password check."""
        if self._over:
            return Rejected("the client sent a SASL message after the exchange had finished")
        self._over = True
        if not self._context.tls:
            return Rejected("PLAIN without TLS: the password was sent in the clear, change it")
        try:
            user, password = parse_message(token)
        except ValueError as error:
            return Rejected(str(error))
        host = self._context.host
        return Deferred(lambda: self._passwords.verify(user, password, host))


def parse_message(token: bytes) -> tuple[str, str]:
    """Parses a SASL PLAIN message, and returns (user, password). Raises ValueError if the message violates
    RFC 4616 or acts for another user.
    """
    if len(token) > MESSAGE_BYTES_MAX:
        raise ValueError("PLAIN: the message is longer than any valid user name and password")
    try:
        parts = token.decode().split("\0")
    except UnicodeDecodeError:
        raise ValueError("PLAIN: the message is not UTF-8") from None
    if len(parts) != 3:
        raise ValueError("PLAIN: the message must have the form [authzid] NUL user NUL password")
    authzid, user, password = parts
    if not user or not password:
        raise ValueError("PLAIN: user or password is empty")
    if authzid not in ("", user):
        raise ValueError("PLAIN: acting as another user is not supported")
    return user, password


def plain(context: AuthContext, credentials: Credentials, entropy: Entropy) -> Authenticator:
    assert isinstance(credentials, AuthenticationServices)
    return PlainAuthenticator(context, credentials.passwords)
