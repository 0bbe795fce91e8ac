"""Each way to end a credential, and each thing that can be made with one.

`test_ended_credentials.py` crosses them. `tests/architecture/test_credential_table.py` fails if the source
gains a kind that is missing here.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from tests.conformance import bearer, delegation
from tests.conformance.client import Client, fresh
from tests.conformance.web import Web
from tests.conformance.wire import Closed, Refused
from tests.console.visitor import Visitor
from tests.features.tenants import exchanging
from tests.promises.logins import MTLS, PASSWORD, Site
from tests.shipped.authority import Authority
from tests.shipped.connection import Account
from tests.shipped.issuer import ScriptedIssuer

TENANT, NAMESPACE = "acme", "acme/prod"
Works = Callable[[], bool]

NOTHING, OWN, ALL = "nothing", "the holder's own", "also those for others"
CRL_REASONS = {
    None: ALL,
    "unspecified": ALL,
    "keyCompromise": ALL,
    "cACompromise": ALL,
    "superseded": NOTHING,
    "affiliationChanged": OWN,
    "cessationOfOperation": OWN,
    "certificateHold": OWN,
    "privilegeWithdrawn": OWN,
    "aACompromise": OWN,
    "removeFromCRL": OWN,
}
"""The tokens that a certificate's entry ends. That of its CA ends all of them, or else nothing."""


@dataclass
class Place:
    """The root or a namespace. `admin` administers it, and `stack` closes what a test leaves open."""

    site: Site
    issuer: ScriptedIssuer
    realm: str
    admin: Web
    stack: ExitStack = field(default_factory=ExitStack)

    def login_name(self, name: str) -> str:
        return f"{name}@{self.realm}" if self.realm else name

    def make_admin(self, name: str) -> None:
        base = f"/v1/tenants/{TENANT}" if self.realm else "/v1"
        done(self.admin, "POST", f"{base}/roles/admin/members", {"members": [f"user:{name}"]})


@dataclass
class Holder:
    """Somebody with a credential. `web` is None if it works only over Kafka's protocol. `facts` are what an
    administrator needs to end it."""

    kind: str
    connect: Callable[[], Client]
    web: Web | None
    facts: dict[str, Any]


def done(web: Web, method: str, path: str, body: object = None) -> Any:
    answer = web.ask(method, path, body)
    assert answer.status < 300, answer.text
    return answer.json


# -- credentials ---------------------------------------------------------------------------------------------


def certificate(place: Place, *, below_issuing_ca: bool = False) -> Holder:
    site, name = place.site, fresh()
    authority = Authority(fresh(), site.clients) if below_issuing_ca else site.clients
    issued = authority.issue(place.login_name(name))
    files = site.files(issued)
    place.make_admin(f"x509:{name}")
    connect = partial(Client, site.connection(MTLS).with_certificate(files))
    facts = {"files": files, "issued": issued, "authority": authority}
    return Holder("certificate", connect, site.web.with_certificate(files), facts)


def jwt(place: Place) -> Holder:
    name = fresh()
    text = place.issuer.token(name, jti=name)
    place.make_admin(name if place.realm else f"sso:{name}")
    return _bearer(place, "jwt", text, name=name)


def password(place: Place) -> Holder:
    name = fresh()
    secret = done(place.admin, "POST", "/v1/users", {"name": name})["password"]
    place.make_admin(name)
    account = Account(place.login_name(name), secret)
    connect = partial(place.site.client, account)
    return Holder("password", connect, place.site.web.as_user(account), {"name": name})


def provider(place: Place) -> Holder:
    account = Account(fresh(), PASSWORD)
    (place.site.staff / account.user).touch()
    place.make_admin(f"staff:{account.user}")
    connect = partial(place.site.client, account, "PLAIN")
    return Holder("provider", connect, place.site.web.as_user(account), {"name": account.user})


def _bearer(place: Place, kind: str, text: str, **facts: Any) -> Holder:
    def connect() -> Client:
        client = exchanging.login(None, text, place.realm, place.site.connection())
        if client is None:
            raise Refused(58, None)
        return client

    web = place.site.web.with_token(text)
    if place.realm and kind == "jwt":  # A tenant's JWT is exchanged, and not sent to the other routes.
        return Holder(kind, connect, None, facts | {"exchanging": web})
    return Holder(kind, connect, web, facts | {"exchanging": web})


# -- the ways to end them ------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Ending:
    credential: Callable[[Place], Holder]
    end: Callable[[Place, dict[str, Any]], object]
    in_tenants: bool = True
    ends: str = ALL
    """Which of the things that were made with it end. The credential itself always does."""


def _revoke(place: Place, kind: str, value: str, **more: object) -> None:
    done(place.admin, "POST", "/v1/revocations", {"kind": kind, "value": value, **more})


def _revoke_subject(place: Place, facts: dict[str, Any]) -> None:
    before_ms = int(time.time() * 1000) + 1000
    _revoke(place, "jwt-subject", facts["name"], issuer=place.issuer.url, issued_before_ms=before_ms)


def _leave_provider(place: Place, facts: dict[str, Any]) -> None:
    (place.site.staff / facts["name"]).unlink()
    place.stack.enter_context(place.site.provider_rounds())


def _crl(reason: str | None) -> Ending:
    return Ending(
        certificate,
        lambda place, facts: place.site.publish_crl((facts["issued"], reason)),
        ends=CRL_REASONS[reason],
    )


def _crl_of_issuing_ca(reason: str | None) -> Ending:
    return Ending(
        partial(certificate, below_issuing_ca=True),
        lambda place, facts: place.site.publish_crl((facts["authority"], reason)),
        ends=ALL if CRL_REASONS[reason] == ALL else NOTHING,
    )


ENDINGS = {
    "certificate-fingerprint": Ending(
        certificate,
        lambda place, facts: _revoke(place, "certificate-fingerprint", facts["files"].fingerprint),
    ),
    "certificate-serial": Ending(
        certificate, lambda place, facts: _revoke(place, "certificate-serial", facts["files"].serial)
    ),
    "deny-list": Ending(
        certificate, lambda place, facts: place.site.deny(f"sha256:{facts['files'].fingerprint}")
    ),
    "crl": _crl(None),
    **{f"crl-{reason}": _crl(reason) for reason in ("keyCompromise", "superseded", "affiliationChanged")},
    "crl-of-issuing-ca": _crl_of_issuing_ca(None),
    **{
        f"crl-of-issuing-ca-{reason}": _crl_of_issuing_ca(reason)
        for reason in ("cACompromise", "superseded", "cessationOfOperation")
    },
    "jwt-id": Ending(jwt, lambda place, facts: _revoke(place, "jwt-id", facts["name"])),
    "jwt-subject": Ending(jwt, _revoke_subject),
    "user-disabled": Ending(
        password,
        lambda place, facts: done(place.admin, "PATCH", f"/v1/users/{facts['name']}", {"enabled": False}),
    ),
    "user-deleted": Ending(
        password, lambda place, facts: done(place.admin, "DELETE", f"/v1/users/{facts['name']}")
    ),
    "left-the-provider": Ending(provider, _leave_provider, in_tenants=False),
    "token-revoked": Ending(
        lambda place: next(api_token(place, password(place))),
        lambda place, facts: done(place.admin, "DELETE", f"/v1/tokens/{facts['id']}"),
    ),
}


# -- further credentials that one can make. Each yields nothing if that holder cannot make it. ---------------


def _manages_tokens(holder: Holder) -> bool:
    return holder.kind not in ("token", "exchanged")


def _kafka_only(place: Place, token_id: str, text: str) -> Holder:
    connect = partial(place.site.client, Account(token_id, text), "PLAIN")
    return Holder("token", connect, None, {"id": token_id})


def api_token(place: Place, holder: Holder) -> Iterator[Holder]:
    if holder.web and _manages_tokens(holder):
        made = done(holder.web, "POST", "/v1/tokens", {"name": fresh()})
        yield _bearer(place, "token", made["token"], id=made["info"]["id"])


def rotated_token(place: Place, holder: Holder) -> Iterator[Holder]:
    """Somebody else makes it, so only the rotation ties it to the holder's credential."""
    if holder.web and _manages_tokens(holder):
        owner = done(holder.web, "GET", "/v1/whoami")["principal"]
        token_id = done(place.admin, "POST", "/v1/tokens", {"name": fresh(), "owner": owner})["info"]["id"]
        made = done(holder.web, "POST", f"/v1/tokens/{token_id}/rotate")
        yield _bearer(place, "token", made["token"], id=token_id)


def token_for_another(place: Place, holder: Holder) -> Iterator[Holder]:
    if holder.web and holder.kind == "certificate":
        owner = f"User:{password(place).facts['name']}"
        made = done(holder.web, "POST", "/v1/tokens", {"name": fresh(), "owner": owner})
        yield _bearer(place, "token", made["token"], id=made["info"]["id"])


def rotated_token_of_another(place: Place, holder: Holder) -> Iterator[Holder]:
    """Its owner makes it with a password, so only the rotation ties it to the holder's certificate."""
    if holder.web and holder.kind == "certificate":
        token_id = next(api_token(place, password(place))).facts["id"]
        made = done(holder.web, "POST", f"/v1/tokens/{token_id}/rotate")
        yield _bearer(place, "token", made["token"], id=token_id)


def delegation_token_for_another(place: Place, holder: Holder) -> Iterator[Holder]:
    if holder.kind == "certificate":
        owner = password(place).facts["name"]
        yield from delegation_token(place, holder, owner_principal_type="User", owner_principal_name=owner)


def delegation_token(place: Place, holder: Holder, **terms: str) -> Iterator[Holder]:
    if _manages_tokens(holder):
        with holder.connect() as client:
            made = delegation.made(client, **terms)

        def connect() -> Client:
            with ExitStack() as unless_logged_in:
                client = unless_logged_in.enter_context(delegation.logged_in(place.site.connection(), made))
                place.stack.push(unless_logged_in.pop_all())
            return client

        yield Holder("token", connect, None, {"id": made.token_id})


def bridge_token(place: Place, holder: Holder) -> Iterator[Holder]:
    if holder.web and _manages_tokens(holder):
        made = done(holder.web, "POST", "/v1/bridge-consents", {"name": fresh(), "topics": ["*"]})
        yield _kafka_only(place, made["token_id"], made["token"])


def runner_token(place: Place, holder: Holder) -> Iterator[Holder]:
    if holder.web and holder.kind in ("token", "password"):
        path = f"/v1/transforms/{fresh()}"
        serial = done(holder.web, "PUT", path, {"module": "copy", "input": "in", "outputs": ["out"]})[
            "serial"
        ]
        place.stack.callback(done, place.admin, "DELETE", path)
        made = done(place.admin, "POST", f"{path}/credential", {"runner": "runner", "serial": serial})
        yield _kafka_only(place, made["token_id"], made["token"])


def exchanged_token(place: Place, holder: Holder) -> Iterator[Holder]:
    web = holder.facts.get("exchanging", holder.web)
    if web and place.realm and holder.kind in ("jwt", "token", "password"):
        wanted = {"resources": [f"namespace:{NAMESPACE}"]}
        made = done(web, "POST", f"/v1/tenants/{TENANT}/token/exchange", wanted)
        yield _bearer(place, "exchanged", made["access_token"])


# -- what one can do with any of them ------------------------------------------------------------------------


def _answers(client: Client) -> bool:
    try:
        return bearer.works(client)
    except Closed, OSError:
        return False


def _status(ask: Callable[[], Any]) -> int | None:
    try:
        return ask().status
    except OSError:  # The handshake has refused the certificate.
        return None


def kafka_session(place: Place, holder: Holder) -> Iterator[Works]:
    yield partial(_answers, place.stack.enter_context(holder.connect()))


def console_session(place: Place, holder: Holder) -> Iterator[Works]:
    if holder.web:
        visitor = Visitor(holder.web)
        yield lambda: _status(partial(visitor.ask, "GET", "/me")) == 200


def kafka_login(place: Place, holder: Holder) -> Iterator[Works]:
    def works() -> bool:
        try:
            with holder.connect() as client:
                return _answers(client)
        except Refused, Closed, OSError:
            return False

    yield works


def http_request(place: Place, holder: Holder) -> Iterator[Works]:
    if web := holder.web:
        yield lambda: _status(partial(web.get, "/v1/whoami")) == 200


FOR_OTHERS = (token_for_another, rotated_token_of_another, delegation_token_for_another)
MAKERS = (
    api_token,
    rotated_token,
    delegation_token,
    bridge_token,
    runner_token,
    exchanged_token,
    *FOR_OTHERS,
)
USES = (kafka_session, console_session, kafka_login, http_request)


def descendants(place: Place, holder: Holder, name: str) -> Iterator[tuple[str, Holder]]:
    """Yields a holder, and all that can be made with its credential, directly or not."""
    yield name, holder
    for maker in MAKERS:
        for made in maker(place, holder):
            yield from descendants(place, made, f"{name} > {maker.__name__}")


def survives(name: str, way: Ending) -> bool:
    """Whether the descendant of this name outlives that ending."""
    _credential, *makers = name.split(" > ")
    if not makers or way.ends == ALL:
        return False
    return way.ends == NOTHING or makers[0] in [maker.__name__ for maker in FOR_OTHERS]


# -- what the source has -------------------------------------------------------------------------------------

MADE_IN = {
    "TokenTerms": {
        "rivven/api/delegation_tokens.py": [delegation_token],
        "rivven/features/bridges/serving/routes.py": [bridge_token],
        "rivven/features/transforms/service.py": [runner_token, runner_token],  # The deployer's comes first.
        "rivven/http/admin/access/tokens.py": [api_token],
        "rivven/testing/controlled_broker.py": ["for users' tests, without a login"],
    },
    "RotateToken": {"rivven/identity/tokens/token_service.py": [rotated_token]},
    "write_token": {"rivven/features/tenants/jwt.py": [exchanged_token]},
    "Session": {
        "rivven/http/console/logins.py": [console_session],
        "rivven/http/relay/relayed_requests.py": [http_request],
        "rivven/server/listener.py": [kafka_session],
    },
}
"""By callable and file: the row for each call that makes a token or a session, or why it needs none."""

CREDENTIAL_KINDS = {
    "certificate": certificate,
    "jwt": jwt,
    "password": password,
    "provider": provider,
    "token": api_token,
    "exchanged": exchanged_token,
    "transform": runner_token,
    "invitation": "it only sets a tenant's first password, once",
}
