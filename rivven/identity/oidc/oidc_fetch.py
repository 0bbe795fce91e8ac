"""Fetches an issuer's discovery document, its key set, and the ID token of a code. It verifies no token.

An attacker who can change these documents can log in as anybody. The fetch therefore uses verified HTTPS,
without redirects, environment proxies or compression, and limits the total time and each document's size. The
discovery document must be the issuer's own (OpenID Connect Discovery 4.3, RFC 8414 3.3).

The broker's own token goes only to the host and port that the operator has written down with it.
"""

from __future__ import annotations

import asyncio
import re
import ssl
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import quote_plus

from rivven.config.oidc import DISCOVERY_PATH, split_url, url_problem
from rivven.identity.oidc.jwk_set import DOCUMENT_BYTES_MAX, JwkSet, UnusableKeySet, parse_jwk_set
from rivven.identity.oidc.jwt_format import TOKEN_CHARACTERS_MAX, MalformedJwt, quote_untrusted, strict_object
from rivven.tls.contexts import client_context
from rivven_shared.file_owners import why_failed

if TYPE_CHECKING:
    import httpx

    from rivven.config.admin import SsoConfig

FETCH_SECONDS_MAX = 5.0
"""The time limit for fetching discovery document and key set together. Logins may wait for them."""

_KEY_SET_TYPES = "application/jwk-set+json, application/json"
"""The media types that a request for a key set accepts. Kubernetes' API server answers 406 without
the first.
"""

Addresses = Callable[[str], Awaitable[list[str]]]
"""The addresses of a host to which a fetch may connect, at least one. Raises FetchFailed or OSError."""


class FetchFailed(Exception):
    """A document could not be fetched. The message gives the URL and the reason in one line."""


class CodeRefused(Exception):
    """The provider refused an authorization code. The message is the provider's, without secrets."""


class Provider(NamedTuple):
    """The parts of a discovery document that the authorization code flow needs."""

    authorization_endpoint: str
    token_endpoint: str
    end_session_endpoint: str | None
    names_itself: bool
    """Whether the provider's authorization responses carry the `iss` parameter."""
    secret_in_form: bool


@dataclass(frozen=True, slots=True)
class KeySource:
    """Where an issuer's keys are. `url` is the key set's own when `discovery` is false."""

    issuer: str
    url: str
    discovery: bool = True
    ca_path: Path | None = None
    insecure: bool = False
    refresh_s: float = 300.0
    ca_pem: str | None = None
    token_path: Path | None = None
    """The file with the broker's own token. It is read for each fetch, because the token rotates."""


async def fetch_keys(
    source: KeySource, seconds_max: float = FETCH_SECONDS_MAX, addresses: Addresses | None = None
) -> JwkSet:
    """The issuer's key set as it is now. With `addresses`, it connects to no others. Raises FetchFailed."""
    async with _session(source, source.url, seconds_max) as client:
        url, login, withheld = source.url, {}, ""
        if source.token_path is not None:
            login["Authorization"] = f"Bearer {await asyncio.to_thread(read_broker_token, source.token_path)}"
        if source.discovery:
            url = _key_set_url(
                await _get(client, url, source.insecure, addresses, headers=login), source, url
            )
        if login and not _same_origin(url, source.url):
            login, withheld = {}, "; that host gets the broker's token only if jwks_url names it"
        try:
            headers = {"Accept": _KEY_SET_TYPES, **login}
            document = await _get(client, url, source.insecure, addresses, headers=headers)
        except FetchFailed as error:
            raise FetchFailed(f"{error}{withheld}") from None
    try:
        return await asyncio.to_thread(parse_jwk_set, document)
    except UnusableKeySet as error:
        raise FetchFailed(f"{url}: {error}") from None


def read_broker_token(path: Path) -> str:
    """The broker's bearer token as it is now. This call blocks. Raises FetchFailed."""
    try:
        with path.open("rb") as file:
            token = file.read(TOKEN_CHARACTERS_MAX + 1)
    except OSError as error:
        raise FetchFailed(f"token_path: {path}: {why_failed(error)}") from None
    # httpx quotes a header that it refuses, and its error is logged.
    if len(token) > TOKEN_CHARACTERS_MAX or not re.fullmatch(rb"[!-~]+", token.strip()):
        raise FetchFailed(f"token_path: {path}: the file holds no token, or more than one")
    return token.strip().decode()


def _same_origin(url: str, named: str) -> bool:
    try:
        both = split_url(url), split_url(named)
    except ValueError:
        return False
    return len({(each.scheme, each.hostname, 443 if each.port is None else each.port) for each in both}) == 1


async def fetch_provider(source: KeySource) -> Provider:
    """Fetch the provider's endpoints. Raises FetchFailed, also if a login there would be unsafe."""
    url = source.url if source.discovery else source.issuer.rstrip("/") + DISCOVERY_PATH
    async with _session(source, url, FETCH_SECONDS_MAX) as client:
        found = _parse_discovery_document(await _get(client, url, source.insecure, None), source, url)

    def endpoint(name: str) -> str:
        address = found.get(name)
        if problem := url_problem(address, source.insecure) if isinstance(address, str) else "is missing":
            raise FetchFailed(f"{url}: {name} {problem}")
        return str(address)

    def lacks(name: str, method: str) -> bool:
        return isinstance(found.get(name), list) and method not in found[name]

    if lacks("code_challenge_methods_supported", "S256"):
        raise FetchFailed(f"{url}: the provider does not offer PKCE with S256")
    return Provider(
        endpoint("authorization_endpoint"),
        endpoint("token_endpoint"),
        endpoint("end_session_endpoint") if found.get("end_session_endpoint") else None,
        found.get("authorization_response_iss_parameter_supported") is True,
        lacks("token_endpoint_auth_methods_supported", "client_secret_basic"),
    )


async def redeem_authorization_code(
    source: KeySource, provider: Provider, sso: SsoConfig, code: str, verifier: str
) -> str:
    """Exchange an authorization code for an ID token at the identity provider (RFC 6749 4.1.3). Raises
    CodeRefused and FetchFailed.
    """
    url, headers, secret = provider.token_endpoint, {}, ""
    form = {"grant_type": "authorization_code", "code": code, "code_verifier": verifier}
    form |= {"client_id": sso.client_id, "redirect_uri": sso.redirect_url}
    if sso.client_secret is not None:
        try:
            secret = await asyncio.to_thread(sso.client_secret.reveal)
        except ValueError as error:
            raise FetchFailed(f"admin.sso.client_secret: {error}") from None
        if provider.secret_in_form:
            form["client_secret"] = secret
        else:
            del form["client_id"]  # Okta takes it for a second credential, and refuses the request.
            pair = f"{quote_plus(sso.client_id)}:{quote_plus(secret)}"
            headers["Authorization"] = f"Basic {b64encode(pair.encode()).decode()}"
    async with _session(source, url, FETCH_SECONDS_MAX) as client:
        # A refusal has the status 400 or 401, and says why in its body.
        body = await _get(client, url, source.insecure, None, (200, 400, 401), data=form, headers=headers)
    found = _parse_json_object(body, "answer", url)
    if "error" in found:
        text = ": ".join(str(found[key]) for key in ("error", "error_description") if key in found)
        # Redact secrets: some providers echo what they refuse, and the caller sees this text.
        basic = headers.get("Authorization", "").removeprefix("Basic ")
        for hidden in filter(None, (basic, quote_plus(secret), secret, verifier, code)):
            text = text.replace(hidden, "...")
        raise CodeRefused(text[:300])
    if not isinstance(token := found.get("id_token"), str):
        raise FetchFailed(f"{url}: the answer has no id_token")
    return token


async def client_token(source: KeySource, client_id: str, secret: str, scope: str) -> str:
    """A client's own access token from the endpoint `source.url` (RFC 6749 4.4). Raises FetchFailed."""
    form = {"grant_type": "client_credentials", **({"scope": scope} if scope else {})}
    pair = f"{quote_plus(client_id)}:{quote_plus(secret)}"
    headers = {"Authorization": f"Basic {b64encode(pair.encode()).decode()}"}
    async with _session(source, source.url, FETCH_SECONDS_MAX) as client:
        body = await _get(client, source.url, source.insecure, None, data=form, headers=headers)
    if not isinstance(token := _parse_json_object(body, "answer", source.url).get("access_token"), str):
        raise FetchFailed(f"{source.url}: the answer has no access_token")
    return token


@asynccontextmanager
async def _session(source: KeySource, url: str, seconds_max: float) -> AsyncIterator[httpx.AsyncClient]:
    client = await asyncio.to_thread(_client, source, seconds_max)
    try:
        async with asyncio.timeout(seconds_max), client:
            yield client
    except TimeoutError:
        raise FetchFailed(f"{url}: no complete answer within {seconds_max:g} s") from None


def _client(source: KeySource, seconds_max: float) -> httpx.AsyncClient:
    """Each fetch builds a new client, so that it uses the current CAs. This runs on a thread, because httpx
    and the system's CAs are slow to load."""
    import httpx

    try:
        context = client_context(source.ca_path, source.ca_pem)
    except (OSError, ssl.SSLError) as error:
        raise FetchFailed(f"ca_path: {source.ca_path}: {why_failed(error)}") from None
    headers = {"Accept": "application/json", "Accept-Encoding": "identity", "User-Agent": "rivven"}
    return httpx.AsyncClient(
        verify=context,
        trust_env=False,
        follow_redirects=False,
        headers=headers,
        timeout=seconds_max,
        # A connection to an address was verified for one name, so it must not be kept for another.
        limits=httpx.Limits(max_keepalive_connections=0),
    )


async def _send_request(
    client: httpx.AsyncClient, request: httpx.Request, addresses: Addresses | None
) -> httpx.Response:
    """Send an HTTP request, and return the response with its body unread. With `addresses`, connect only to
    the IP addresses that it returns; the Host header and the TLS server name stay those of the URL.
    """
    import httpx

    request.extensions["trace"] = _close_after_failed_handshake()
    if addresses is not None:
        host = request.extensions["sni_hostname"] = request.url.raw_host.decode()
        *first, last = await addresses(host)
        for address in first:
            request.url = request.url.copy_with(host=address)
            with suppress(httpx.ConnectError):
                return await client.send(request, stream=True)
        request.url = request.url.copy_with(host=last)
    return await client.send(request, stream=True)


def _close_after_failed_handshake() -> Callable[[str, dict[str, Any]], Awaitable[None]]:
    """A trace callback for one request. httpx leaves the socket open if a time limit or a stop cancels the
    TLS handshake, so a provider that hangs would cost a descriptor for each attempt."""
    connected = []

    async def trace(event: str, details: dict[str, Any]) -> None:
        if event == "connection.connect_tcp.complete":
            connected.append(details["return_value"])
        elif event == "connection.start_tls.failed":
            await connected.pop().aclose()

    return trace


async def _get(
    client: httpx.AsyncClient,
    url: str,
    insecure: bool,
    addresses: Addresses | None,
    statuses: tuple[int, ...] = (200,),
    *,
    data: dict[str, str] | None = None,
    headers: dict[str, str] | None = None,
) -> bytes:
    """Returns the response body of a GET, or of a POST if `data` is given."""
    import httpx

    problem = url_problem(url, insecure)
    if problem is not None:
        raise FetchFailed(f"{quote_untrusted(url)} {problem}")
    try:
        request = client.build_request("POST" if data else "GET", url, data=data, headers=headers)
        async with aclosing(await _send_request(client, request, addresses)) as response:
            if response.status_code not in statuses:
                raise FetchFailed(f"{url}: the server answered {response.status_code} instead of 200")
            if response.headers.get("content-encoding", "identity") != "identity":
                raise FetchFailed(f"{url}: the answer is compressed")
            body = bytearray()
            async for chunk in response.aiter_raw():
                body += chunk
                if len(body) > DOCUMENT_BYTES_MAX:
                    raise FetchFailed(f"{url}: the response has more than {DOCUMENT_BYTES_MAX} bytes")
            return bytes(body)
    except (httpx.HTTPError, httpx.InvalidURL, OSError, ValueError) as error:  # ValueError: no host name
        raise FetchFailed(f"{url}: {type(error).__name__}: {error}".rstrip(": ")) from None


def _parse_json_object(document: bytes, what: str, url: str) -> dict[str, Any]:
    try:
        return strict_object(document, what)
    except MalformedJwt as error:
        raise FetchFailed(f"{url}: {error}") from None


def _parse_discovery_document(document: bytes, source: KeySource, url: str) -> dict[str, Any]:
    found = _parse_json_object(document, "discovery document", url)
    if found.get("issuer") != source.issuer:
        raise FetchFailed(
            f"{url}: the discovery document belongs to another issuer: {quote_untrusted(found.get('issuer'))}"
        )
    return found


def _key_set_url(document: bytes, source: KeySource, url: str) -> str:
    address = _parse_discovery_document(document, source, url).get("jwks_uri")
    if not isinstance(address, str):
        raise FetchFailed(f"{url}: the discovery document names no jwks_uri")
    return address
