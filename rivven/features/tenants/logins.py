"""Routes each login to its realm: by user name, token, certificate, listener or SNI.

These only select the realm: the credential must be valid in that tenant, and `admit` decides last. An unknown
tenant is handled like an unknown user, and a wrong password never causes a realm to be built.

Each login has its own `RealmLogins`, which stands in for the root's authentication services. The root's name
is "". A login keeps two realms:
- `selected` is the one that the connection has chosen. The login must stay within it.
- `claimed` is the one that the login seems to be meant for. It decides whose audit trail gets a failure.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import lru_cache
from typing import cast

from rivven.api.realm_security import LiveRealms
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.tenants.realms import DEFAULT_NAMESPACE, Realms
from rivven.cluster.metadata.tokens import Tokens
from rivven.cluster.metadata.users import DynamicUsers
from rivven.errors import ErrorCode
from rivven.features.tenants.exchanged_tokens import tenant_claimed_by
from rivven.identity.authentication_setup import Authentication
from rivven.identity.authenticator import Authenticated, Credential, Deferred, Rejected, Step
from rivven.identity.authenticator_services import AuthenticationServices
from rivven.identity.bearer import OWN_PREFIX, BearerAuthentication
from rivven.identity.certificates import CertificateAuthentication
from rivven.identity.decoy_credentials import VerifierShape, shown_name
from rivven.identity.oidc.jwt_verifier import Finish, Verdict
from rivven.identity.principal_rules import Unmapped
from rivven.identity.tokens.token_authentication import StoredToken, TokenAuthentication, in_ranges
from rivven.identity.tokens.token_format import MalformedToken, parse_token
from rivven.identity.users import Users
from rivven.protocol.namespaces import tenant_of
from rivven.protocol.scram import ScramMechanism, ScramVerifier
from rivven.types import Principal
from rivven_shared.realms import REALM, split_login
from rivven_shared.token_text import is_token_id

TOKENS_REMEMBERED = 10_000
"""The size of the cache from token id to tenant, which saves a search through all tenants."""

_in_networks = lru_cache(4_096)(in_ranges)


def narrower_realm(one: str, other: str) -> str | None:
    """Returns the narrower of two selections of a tenant or namespace, or None if they conflict. "" selects
    nothing.
    """
    wide, narrow = sorted((one, other), key=len)
    return narrow if wide in ("", narrow, tenant_of(narrow)) else None


def realm_problem(realms: Realms, realm: str, host: str) -> str | None:
    """Returns why no login from `host` to this tenant or namespace is allowed now, or None. The reason is
    only for the operator.
    """
    state = realms.state_of(realm)
    if state != "active":
        return f"there is no {realm!r}" if state is None else f"{realm} is {state}"
    if not _in_networks(host, realms.tenants[tenant_of(realm)].networks):
        return f"{host} is outside the allowed networks of {tenant_of(realm)}"
    return None


def assign_to_realm(identity: Authenticated, realm: str) -> Authenticated:
    """Returns the identity with its principal assigned to the tenant or namespace `realm`."""
    return replace(identity, principal=replace(identity.principal, realm=realm))


class RealmCredentials:
    """Finds the users and the tokens of any tenant. All logins of a broker share one instance."""

    def __init__(self, metadata: MetadataService, root: Authentication, live: LiveRealms) -> None:
        self.root = root
        self.live = live
        self._metadata = metadata
        self._nobody = MetadataImage()
        self._users: dict[str, tuple[int, Users]] = {}
        self._tenant_of_token: dict[str, str] = {}

    @property
    def realms(self) -> Realms:
        return self._metadata.image.realms

    def users(self, realm: str) -> Users:
        """Returns the users of a tenant, or of a namespace's tenant. An unknown tenant has none."""
        tenant = tenant_of(realm)
        number = self.number(tenant)

        def image() -> MetadataImage:
            same = number and self.number(tenant) == number
            return cast(MetadataImage, self.realms.images[tenant]) if same else self._nobody

        # Cached, because a new `Users` lists all names, and that delay would reveal that the tenant exists.
        key = tenant if number else ""
        if key not in self._users or self._users[key][0] != number:
            self._users[key] = number, Users(DynamicUsers(image))
        return self._users[key][1]

    def forget(self, tenant: str) -> None:
        self._users.pop(tenant, None)

    def number(self, realm: str) -> int:
        found = self.realms.tenants.get(tenant_of(realm))
        return 0 if found is None else found.number

    def tokens(self, token_id: str) -> TokenAuthentication:
        """Returns the token service of the tenant that has this token id, or the one outside of tenants if no
        tenant has.
        """
        tokens = self.root.services.tokens
        assert tokens is not None
        if not is_token_id(token_id) or tokens.lookup(token_id) is not None:
            return tokens
        realms, known = self.realms, self._tenant_of_token
        for tenant in (known[token_id],) if token_id in known else realms.tenants:
            if tenant in realms.tenants and realms.images[tenant].of(Tokens).find(token_id) is not None:
                if len(known) >= TOKENS_REMEMBERED:
                    known.clear()
                known[token_id] = tenant
                realm = self.live.of(tenant)
                assert realm is not None
                return realm.authentication.tokens or tokens
        return tokens


class _RealmChoice:
    """The realms of one login. `RealmLogins` shares it with its verifiers, which so need no way back."""

    def __init__(self, known: RealmCredentials, selected: str, *, kafka: bool) -> None:
        self.known, self.selected, self._kafka = known, selected, kafka
        self.claimed = selected
        self.users = known.root.services.users
        """The users outside of tenants."""

    def set_audit_realm(self, realm: str) -> None:
        """Records the tenant or namespace whose audit trail gets the event if this login fails.

        If the login's selections conflict, only the operator's trail gets it, because the reason would tell
        one tenant about the users of another.
        """
        self.claimed = (realm and narrower_realm(realm, self.selected)) or ""

    def claim(self, name: str) -> tuple[Users, str, str]:
        """Resolves a login name to (the users to search, the name among them, the tenant or namespace to log
        in to).
        """
        users = self.known.users(self.selected) if self.selected else self.users
        user, realm = split_login(name)
        if not realm or users.find(name) is not None:
            return users, name, self.selected
        realm = narrower_realm(realm, self.selected) or realm
        if self._kafka and "/" not in realm:
            realm = f"{realm}/{DEFAULT_NAMESPACE}"
        self.set_audit_realm(realm)
        return self.known.users(realm), user, realm

    def shown(self, user: str) -> str:
        users, name, realm = self.claim(user)
        digest = self.known.root.decoys.name_digest(f"{name}@{tenant_of(realm)}" if realm else name)
        return shown_name(name, digest, exists=users.find(name) is not None)

    def problem(self, realm: str, host: str) -> str | None:
        """Returns why this login may not enter the tenant or namespace, or None."""
        if self.selected and narrower_realm(realm, self.selected) != realm:
            return f"the login is for {realm or 'the root'}, but the connection is for {self.selected}"
        if not realm:
            return None
        if self._kafka and "/" not in realm:
            return f"the credential is for the routes of {realm}, not for one of its namespaces"
        return realm_problem(self.known.realms, realm, host)

    def admit(self, identity: Authenticated, host: str) -> Authenticated | Rejected:
        """The last check of a login whose credential is valid: whether it may enter its tenant or namespace
        from `host`.
        """
        realm = identity.principal.realm
        self.set_audit_realm(realm)
        problem = self.problem(realm, host)
        return identity if problem is None else Rejected(f"{problem} ({identity.principal})")


class RealmLogins(AuthenticationServices):
    """Authenticates one login, to a tenant, to a namespace or outside of tenants. For a Kafka client, a
    tenant means its `default` namespace.
    """

    def __init__(self, known: RealmCredentials, selected: str, *, kafka: bool) -> None:
        root = known.root.services
        choice = self._choice = _RealmChoice(known, selected, kafka=kafka)
        super().__init__(root.users, known.root.decoys, _Passwords(choice))
        self.tokens = self.passwords.tokens = _Tokens(choice)
        self.bearer = _Bearer(choice, self.tokens)
        self.certificates = root.certificates and _Certificates(choice, root.certificates)

    def scram_verifier(self, user: str, mechanism: ScramMechanism) -> ScramVerifier | None:
        users, name, _ = self._choice.claim(user)
        return users.scram_verifier(name, mechanism)

    def decoy_verifier(self, user: str, mechanism: ScramMechanism) -> ScramVerifier:
        """Returns a decoy SCRAM verifier for an unknown user. Like a real user's, it has the same salt in all
        of a tenant's namespaces.
        """
        users, name, realm = self._choice.claim(user)
        if not realm:
            return super().decoy_verifier(user, mechanism)
        whole = f"{name}@{tenant_of(realm)}"
        like = users.scram_shape(name) or self.users.scram_shape(whole)
        decoy = self._decoys.verifier(whole, mechanism, VerifierShape(*like) if like else None)
        # Two salts for `bob@home` and `bob@home/x` would show that the root has a user `bob@home`.
        twin = self.users.scram_verifier(whole, mechanism)
        return decoy if twin is None else replace(decoy, salt=twin.salt, iterations=twin.iterations)

    def identity(self, user: str) -> Authenticated | None:
        users, name, realm = self._choice.claim(user)
        identity = users.identity(name)
        return identity and assign_to_realm(identity, realm)

    def shown(self, user: str) -> str:
        return self._choice.shown(user)

    def admit(self, identity: Authenticated, host: str) -> Authenticated | Rejected:
        return self._choice.admit(identity, host)

    def revoked_in(self, realm: str, certificate: Credential) -> str | None:
        found = self._choice.known.live.of(realm)
        if found is None:
            return super().revoked_in(realm, certificate)
        assert found.authentication.tokens is not None
        return found.authentication.tokens.origins[certificate.kind](certificate)

    @property
    def realm(self) -> str:
        realms, claimed = self._choice.known.realms, self._choice.claimed
        return next((name for name in (claimed, tenant_of(claimed)) if realms.find(name)), "")


class _Passwords:
    """Checks passwords against the users of the tenant that a login selects. Implements
    `identity.authenticator_services.Passwords`.
    """

    def __init__(self, choice: _RealmChoice) -> None:
        self._choice = choice
        self.tokens: TokenAuthentication | None = None

    async def verify(self, user: str, password: str, host: str) -> Authenticated | Rejected:
        choice, root = self._choice, self._choice.known.root
        if password.startswith(OWN_PREFIX):
            assert self.tokens is not None
            step = self.tokens.verify(password, host=host, now_ms=root.clock.now_ms())
            if isinstance(step, Rejected):
                return step
            own, named = step.principal.realm, "" if user == step.principal.name else split_login(user)[1]
            # The root ignores the user name sent with a token, and `svc@prod` is a likely name there.
            if (own or "/" in named) and narrower_realm(named, own) != own:
                return Rejected("the user's name selects another namespace than the token")
            return choice.admit(step, host)
        users, name, realm = choice.claim(user)
        if not realm:
            return await root.passwords.verify(user, password, host)
        # A correct password is cached and answered faster, so it is never checked if the login must fail.
        problem = choice.problem(realm, host)
        among = users if problem is None else choice.known.users("")
        owner = tenant_of(realm), choice.known.number(realm)
        step = await root.passwords.verify_user_password(among, name, password, host, owner)
        if isinstance(step, Authenticated):
            return assign_to_realm(step, realm)
        if problem is not None and not owner[1]:  # What looks like a tenant may be the end of a password.
            problem = f"there is no such tenant (unknown user {choice.shown(user)})"
        return step if problem is None or step.code is ErrorCode.REQUEST_TIMED_OUT else Rejected(problem)

    def work[Result](self, derivation: Callable[[], Result]) -> Awaitable[Result]:
        return self._choice.known.root.passwords.work(derivation)


class _Tokens(TokenAuthentication):
    """Delegates each check of an API token to the token service of the tenant that owns the token, or to the
    one outside of tenants.
    """

    def __init__(self, choice: _RealmChoice) -> None:
        self._choice = choice

    def _token_service(self, token_id: str) -> TokenAuthentication:
        tokens = self._choice.known.tokens(token_id)
        self._choice.set_audit_realm(tokens.tenant)
        return tokens

    def verify(self, text: str, *, host: str, now_ms: int) -> Authenticated | Rejected:
        try:
            token_id = parse_token(text)[0]
        except MalformedToken:
            token_id = ""
        return self._token_service(token_id).verify(text, host=host, now_ms=now_ms)

    def scram_verifiers(self, token_id: str, mechanism: ScramMechanism, now_ms: int) -> list[ScramVerifier]:
        return self._token_service(token_id).scram_verifiers(token_id, mechanism, now_ms)

    def lookup(self, token_id: str) -> StoredToken | None:
        return self._token_service(token_id).lookup(token_id)

    def decoy_verifier(self, token_id: str, mechanism: ScramMechanism) -> ScramVerifier:
        return self._choice.known.tokens("").decoy_verifier(token_id, mechanism)

    def finish_scram_login(
        self, token_id: str, verifier: ScramVerifier, *, host: str, now_ms: int
    ) -> Authenticated | Rejected:
        return self._token_service(token_id).finish_scram_login(token_id, verifier, host=host, now_ms=now_ms)


class _Bearer(BearerAuthentication):
    """A login to a tenant with a bearer token. Whether the tenant admits the login is checked before the SASL
    exchange ends, so that a suspended tenant's refusal looks like that of a wrong token.
    """

    def __init__(self, choice: _RealmChoice, tokens: TokenAuthentication) -> None:
        super().__init__(tokens, choice.known.root.services.bearer.jwts)
        self._choice = choice

    def verify(
        self, text: str, host: str, now_ms: int, finish: Finish | None = None, realm: str = ""
    ) -> Step | Deferred:
        choice = self._choice

        def finish_login(verdict: Verdict) -> Step:
            if isinstance(verdict, Authenticated):
                verdict = choice.admit(verdict, host)
            return verdict if finish is None else finish(verdict)

        selected = narrower_realm(realm, choice.selected) if not realm or REALM.fullmatch(realm) else None
        if selected is None:
            return finish_login(Rejected("the login names no namespace, or another one than its connection"))
        choice.selected, choice.claimed = selected, selected or tenant_claimed_by(text)
        check = choice.known.live.verify_jwt
        step = (
            None
            if check is None or text.startswith(OWN_PREFIX)
            else check(text, selected, host, now_ms, finish_login)
        )
        return step or super().verify(text, host, now_ms, finish_login)


class _Certificates(CertificateAuthentication):
    """Certificate logins. Only a name of the form `alice@acme/prod` selects a tenant's namespace, since
    `svc@prod` may be a user outside of tenants.
    """

    def __init__(self, choice: _RealmChoice, root: CertificateAuthentication) -> None:
        self._choice = choice
        self._root = root

    def verify(self, der: bytes, now_ms: int) -> Authenticated | Rejected:
        choice = self._choice
        certificate = self._root.check(der, now_ms)
        if isinstance(certificate, Rejected):
            return certificate
        mapped = self._root.name_of(certificate)
        if isinstance(mapped, Unmapped):
            return Rejected(mapped.reason)
        user, name = split_login(mapped.name)
        if "/" not in name or choice.users.find(mapped.name) is not None:
            user, name = mapped.name, choice.selected
        if not name:
            return self._root.verify(der, now_ms)
        choice.set_audit_realm(name)
        realm = choice.known.live.of(name)
        if realm is None:
            return Rejected(f"there is no {name!r}")
        credential = certificate.credential
        assert realm.authentication.tokens is not None
        revoked = realm.authentication.tokens.origins[credential.kind]
        if problem := realm.external_names.problem(user) or revoked(credential):
            return Rejected(problem)
        principal = Principal("User", user, name)
        return Authenticated(principal, expires_at_ms=certificate.not_after_ms, credential=credential)
