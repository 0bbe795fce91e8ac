"""Logging in at a source with SASL: PLAIN, SCRAM and OAUTHBEARER."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from rivven.errors import ErrorCode
from rivven.features.bridges.connection import SourceConnection, SourceFailed
from rivven.features.bridges.properties import SourceSettings
from rivven.identity.oidc.oidc_fetch import FetchFailed, KeySource, client_token
from rivven.protocol import scram
from rivven.protocol.exceptions import ScramError
from rivven.protocol.messages import SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest

NONCE_BYTES = 24


async def log_in(
    connection: SourceConnection, settings: SourceSettings, entropy: Callable[[int], bytes]
) -> int:
    """Logs in with SASL. Returns the session lifetime in ms, or 0 if unlimited. Raises SourceFailed."""
    mechanism = settings.mechanism
    token = await _fetch_oauth_token(settings) if mechanism == "OAUTHBEARER" else ""
    offer = await connection.send(SaslHandshakeRequest(mechanism=mechanism))
    if offer.error_code:
        raise SourceFailed("login", f"{connection.address} does not offer {mechanism} on this listener")
    # The source's error message is left out, because it may repeat the secret.
    refused = SourceFailed("login", f"{connection.address} refuses the login with {mechanism}")

    async def step(message: bytes) -> SaslAuthenticateResponse:
        answer: SaslAuthenticateResponse = await connection.send(SaslAuthenticateRequest(auth_bytes=message))
        if answer.error_code == ErrorCode.REQUEST_TIMED_OUT:
            raise SourceFailed("login", f"{connection.address} cannot check the login with {mechanism} now")
        if answer.error_code:
            raise refused
        return answer

    name, password = settings["sasl.username"], settings["sasl.password"]
    if mechanism == "PLAIN":
        return (await step(f"\0{name}\0{password}".encode())).session_lifetime_ms
    if mechanism == "OAUTHBEARER":
        pairs = [f"auth=Bearer {token}", *filter(None, settings.oauth("extensions").split(","))]
        last = await step("\x01".join(["n,,", *pairs, "\x01"]).encode())
        if last.auth_bytes:
            raise refused
        return last.session_lifetime_ms
    is_token = settings["sasl.tokenauth"].lower() == "true"
    first = scram.client_first(name, entropy(NONCE_BYTES).hex(), token_auth=is_token)
    try:
        challenge = scram.parse_server_first((await step(first.message)).auth_bytes, first)
        proof, expected = await asyncio.to_thread(
            scram.client_final, scram.ScramMechanism(mechanism), password, first, challenge
        )
        last = await step(proof)
        scram.verify_server_final(last.auth_bytes, expected)
    except ScramError as error:
        raise SourceFailed("login", f"the login at {connection.address} failed: {error}") from None
    return last.session_lifetime_ms


async def _fetch_oauth_token(settings: SourceSettings) -> str:
    if settings.fixed_token:
        return settings.fixed_token
    url = settings.oauth("token.endpoint.url")
    provider = KeySource("", url, insecure=True, ca_pem=settings["https.ca.pem"] or None)
    try:
        return await client_token(provider, *map(settings.oauth, ("client.id", "client.secret", "scope")))
    except FetchFailed as error:
        raise SourceFailed("login", f"the identity provider issued no token: {error}") from None
