"""The scripted issuer with a code flow. It checks PKCE, the client and the redirect address."""

from __future__ import annotations

import hashlib
import secrets
from base64 import b64decode
from html import escape
from urllib.parse import parse_qsl, unquote_plus, urlencode, urlsplit

from tests.shipped.issuer import ScriptedIssuer, answer, base64url

CLIENT, SECRET = "rivven console", "s3cret:&+/ä"


class CodeProvider(ScriptedIssuer):
    def __init__(self, pki, redirect_url, secret=SECRET):
        super().__init__(pki)
        # To a browser this is another site than the broker's localhost.
        self.url = self.url.replace("localhost", "127.0.0.1")
        self.redirect_url, self.secret, self.script = redirect_url, secret, self._page
        self.discovery = {
            f"{name}_endpoint": f"{self.url}/{name}?p=1" for name in ("authorization", "token", "end_session")
        }
        self.discovery["authorization_response_iss_parameter_supported"] = True
        self.codes, self.given = {}, []
        self.claims, self.back = {}, {}
        """What differs from the right ID token, and from the right redirect."""

    def authorize(self, url):
        """The query with which a browser is sent back."""
        asked = dict(parse_qsl(urlsplit(url).query))
        fixed = [
            asked[name]
            for name in ("p", "response_type", "client_id", "redirect_uri", "code_challenge_method")
        ]
        assert (
            fixed == ["1", "code", CLIENT, self.redirect_url, "S256"] and "openid" in asked["scope"].split()
        )
        self.codes[code := secrets.token_urlsafe()] = asked
        self.given.append(code)
        return {"code": code, "state": asked["state"], "iss": self.url} | self.back

    def _page(self, handler):
        if not handler.path.startswith("/authorization"):
            return False
        back = f"{self.redirect_url}?{urlencode(self.authorize(handler.path))}"
        answer(handler, 200, f'<a href="{escape(back)}">Continue</a>'.encode(), Content_Type="text/html")
        return True

    def exchange(self, form, authorization):
        form = {name: value for name, (value,) in form.items()}
        client = form.get("client_id"), form.get("client_secret")
        if authorization and any(client):  # as Okta does
            return 400, {"error": "invalid_request"}
        if authorization:
            client = tuple(
                map(unquote_plus, b64decode(authorization.removeprefix("Basic ")).decode().split(":"))
            )
        in_form = self.discovery.get("token_endpoint_auth_methods_supported") == ["client_secret_post"]
        if client != (CLIENT, self.secret) or (in_form and authorization):
            return 401, {"error": "invalid_client"}
        asked = self.codes.pop(form["code"], {})
        challenge = base64url(hashlib.sha256(form["code_verifier"].encode()).digest())
        sent = form["grant_type"], form["redirect_uri"], challenge
        if sent != ("authorization_code", self.redirect_url, asked.get("code_challenge")):
            return 400, {"error": "invalid_grant", "error_description": f"{form['code']} is wrong"}
        token = self.token(**{"aud": CLIENT, "nonce": asked["nonce"], "groups": ["platform"]} | self.claims)
        self.given.append(token)
        return 200, {"id_token": token, "access_token": "opaque", "token_type": "Bearer"}
