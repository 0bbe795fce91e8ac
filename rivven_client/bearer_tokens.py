"""Gets the JWT with which a client profile logs in to the Admin API: from a file, the application's
callback, or an identity provider."""

from __future__ import annotations

import http.client
import json
import ssl
import time
from base64 import b64encode
from collections.abc import Callable
from contextlib import closing
from functools import lru_cache, partial
from urllib.parse import urlencode, urlsplit, urlunsplit

from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.profile import FILE_BYTES_MAX, Profile
from rivven_client.token_file import read_jwt
from rivven_shared.tls_sockets import isolate_failures

SOURCES_KEPT = 64
_PROVIDER = ("token.endpoint.url", "client.id", "client.secret", "scope")


def jwt_of(profile: Profile, timeout_s: float) -> str | None:
    """Returns the profile's cached or fresh JWT, or None if it uses no OAuth. Raises ClientFailed."""
    if profile.token_file:
        return read_jwt(profile.token_file)[0]
    if profile.jwt_source is not None:
        return _cached_jwt_for(profile.jwt_source).fresh(profile.jwt_source)
    url, client, secret, scope = (profile.settings.get(f"sasl.oauthbearer.{name}", "") for name in _PROVIDER)
    if not url or not client:
        return None
    authority = profile.settings.get("https.ca.location"), profile.settings.get("https.ca.pem")
    provider = url, client, secret, scope, authority
    return _cached_jwt_for(provider).fresh(partial(_request_jwt, *provider, timeout_s))


class _KeptJwt:
    def __init__(self) -> None:
        self._kept = "", 0.0

    def fresh(self, source: Callable[[], tuple[str, float]]) -> str:
        """Returns the cached JWT, renewed after half its lifetime so that it never expires in transit."""
        if time.time() >= self._kept[1]:
            token, ends = source()
            self._kept = token, (time.time() + ends) / 2
        return self._kept[0]


@lru_cache(SOURCES_KEPT)
def _cached_jwt_for(_source: object) -> _KeptJwt:
    return _KeptJwt()


def _request_jwt(
    url: str, client: str, secret: str, scope: str, authority: tuple[str | None, str | None], timeout_s: float
) -> tuple[str, float]:
    """Gets a JWT and its expiry with OAuth's client credentials grant, as librdkafka does."""
    parts = urlsplit(url)
    login = b64encode(f"{client}:{secret}".encode()).decode()
    headers = {"Authorization": f"Basic {login}", "Content-Type": "application/x-www-form-urlencoded"}
    form = urlencode({"grant_type": "client_credentials", **({"scope": scope} if scope else {})})
    try:
        connection = http.client.HTTPConnection(parts.netloc, timeout=timeout_s)
        if parts.scheme != "http":
            context = ssl.create_default_context(cafile=authority[0], cadata=authority[1])
            context.verify_flags &= ~ssl.VerifyFlags.VERIFY_X509_STRICT
            isolate_failures(context)
            connection = http.client.HTTPSConnection(parts.netloc, timeout=timeout_s, context=context)
        with closing(connection):
            connection.request(
                "POST", urlunsplit(("", "", parts.path or "/", parts.query, "")), form, headers
            )
            answer = connection.getresponse()
            text = answer.read(FILE_BYTES_MAX)
    except (OSError, http.client.HTTPException) as error:
        kind = FailureKind.TLS if isinstance(error, ssl.SSLCertVerificationError) else FailureKind.UNREACHABLE
        raise ClientFailed(f"cannot talk to the identity provider at {url} ({error})", kind) from None
    try:
        found = json.loads(text)
        return str(found["access_token"]), time.time() + float(found.get("expires_in", 0))
    except ValueError, LookupError, TypeError:
        kind = FailureKind.AUTHENTICATION if answer.status in (400, 401, 403) else FailureKind.UNREACHABLE
        raise ClientFailed(f"the identity provider at {url} gave no token ({answer.status})", kind) from None
