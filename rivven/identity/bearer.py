"""Routes bearer tokens from SASL OAUTHBEARER and from the HTTP header `Authorization: Bearer`.

An API token (`rvn_...`) goes to the token store and never to the JWT parser. Any other text is treated as a
JWT of an identity provider.
"""

from __future__ import annotations

from rivven.identity.authenticator import Deferred, Rejected, Step
from rivven.identity.oidc.jwt_verifier import Finish, JwtVerifier, Verdict
from rivven.identity.tokens.token_authentication import TokenAuthentication

OWN_PREFIX = "rvn_"
"""The prefix of every API token."""


class BearerAuthentication:
    """Verifies a bearer token with the API token store or the JWT verifier, where they exist."""

    def __init__(self, tokens: TokenAuthentication | None = None, jwts: JwtVerifier | None = None) -> None:
        self.tokens = tokens
        self.jwts = jwts

    def verify(
        self, text: str, host: str, now_ms: int, finish: Finish | None = None, realm: str = ""
    ) -> Step | Deferred:
        """Verifies a bearer token. Returns Authenticated or Rejected (through `finish`, if given), or
        Deferred while the issuer's keys are fetched. `realm` is the tenant or namespace that the client
        selected. It is ignored while no tenant exists.
        """
        end = finish or _pass_through
        if text.startswith(OWN_PREFIX):
            if self.tokens is None:
                return end(Rejected("the client sent an API token, but API tokens are not accepted here"))
            return end(self.tokens.verify(text, host=host, now_ms=now_ms))
        if self.jwts is None:
            return end(Rejected("the bearer token is not an API token, and no issuer is configured"))
        return self.jwts.verify(text, host, now_ms, end)


def _pass_through(verdict: Verdict) -> Step:
    return verdict
