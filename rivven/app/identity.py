"""Starts the ways to log in: passwords, tokens, OpenID Connect and client certificates."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from functools import partial

from rivven.api.authentication import CertificateIdentities
from rivven.api.realm_security import LiveRealms, Realm, RealmSource
from rivven.app.keys.secrets import decoy_key, optional_secret, token_key
from rivven.app.network import asks_for_certificates
from rivven.app.services import Services, Stage
from rivven.cluster.metadata.token_records import Token
from rivven.cluster.metadata.tokens import Tokens
from rivven.http.relay.refusal_question import ClearRefusals
from rivven.identity.authentication_setup import Authentication, load_mechanisms
from rivven.identity.authenticator import OWN_MECHANISMS, TRANSFORM, AuthenticatorSource, Credential
from rivven.identity.oidc.oidc_service import start_oidc
from rivven.identity.session_rechecks import SessionsFollowMetadata
from rivven.identity.tokens.token_format import TokenHashKeys
from rivven.identity.tokens.token_maintenance import open_tokens
from rivven.keys.agreed_secret import AgreedSecret
from rivven.keys.secret_rotation import SecretRotation, SigningSecret
from rivven.keys.secrets import TOKEN_SIGNING
from rivven.tls.client_trust import ClientTrust


def open_users(s: Services) -> None:
    key = decoy_key(s.storage.secrets)
    s.authentication = Authentication(s.config, s.metadata, s.clock, s.metrics, key)
    s.on_stop(Stage.REQUESTS, s.authentication.close)


def start_tokens(s: Services, rotated: tuple[AgreedSecret, ...], permanent: AgreedSecret) -> None:
    """Starts API tokens, and shares the broker's and the features' secrets with the other nodes."""
    keys = s.token_keys = TokenHashKeys(token_key(s.storage.secrets))
    tokens = open_tokens(keys, s.authentication, s.metadata, s.sessions, s.clock, s.tasks)
    s.on_stop(Stage.DATA, tokens.close)
    s.tokens = tokens.service
    signing = s.signing_secret = SigningSecret(optional_secret(s.storage.secrets, TOKEN_SIGNING))
    sharing = None
    if s.cluster:
        sharing = s.cluster.share_login_keys(
            s.metadata, s.authentication, keys, signing, (*rotated, permanent)
        )
    s.secret_rotation = SecretRotation(
        s.storage.secrets,
        s.authentication.decoys,
        keys,
        partial(_all_tokens, s),
        s.clock,
        os.urandom,
        sharing,
        signing,
        rotated,
    )


def _all_tokens(s: Services) -> Iterator[Token]:
    """Yields the root's API tokens and the tenants', because all are hashed under the same keys."""
    image = s.metadata.image
    for each in (image, *map(image.realms.images.__getitem__, image.realms.tenants)):
        yield from each.of(Tokens)


def open_realms(
    s: Services,
    source: Callable[[], RealmSource],
    judge_transform: Callable[[Realm | None, Credential], str | None],
) -> None:
    """Set up the live state of tenants and namespaces, and the extra checks of API tokens.

    A transform's token needs a valid deployment, and a bridge's token a permitted region.
    """

    def check_tokens(realm: Realm | None) -> None:
        tokens = s.authentication.services.tokens if realm is None else realm.authentication.tokens
        if tokens is not None and (realm is None or realm.tenant is realm):
            tokens.origins[TRANSFORM] = partial(judge_transform, realm)
            tokens.consents = lambda realm, consent: s.regions.consent_problem(realm, consent)

    s.realms = LiveRealms(s.metadata, s.authentication.services, source)
    check_tokens(None)
    s.realms.on_built.append(check_tokens)


def start_logins(s: Services) -> None:
    """Accept the tokens of identity providers, and end the sessions that the metadata makes invalid."""
    s.oidc = start_oidc(
        s.config,
        s.authentication,
        s.metadata,
        s.sessions,
        clock=s.clock,
        tasks=s.tasks,
        metrics=s.metrics,
        roles=s.roles,
    )
    s.oidc.verifier.on_login.append(s.tokens.owners.logged_in)
    SessionsFollowMetadata(s.sessions, s.metadata, s.clock)
    s.questions.add(ClearRefusals.answered_by(lambda _asked: 0))  # A password provider replaces this.
    if s.config.auth.password_provider is not None:
        from rivven.app.login_plugins import start_password_provider

        start_password_provider(s, s.config.auth.password_provider)


def open_mechanisms(s: Services) -> AuthenticatorSource:
    """Loads the listeners' SASL mechanisms, and guards the installed ones. Raises StartFailed."""
    source = load_mechanisms(s.config)
    if installed := source.keys() - OWN_MECHANISMS:
        from rivven.app.login_plugins import guard_mechanisms

        return guard_mechanisms(s, source, installed)
    return source


def start_certificates(s: Services) -> Callable[[Callable[[], ClientTrust]], CertificateIdentities] | None:
    """The check of client certificates against a listener's trust, or None if no listener asks for them."""
    asking = any(asks_for_certificates(s.config, listener) for listener in s.config.listeners)
    if not asking and not s.config.admin_asks_for_certificates:
        return None
    from rivven.identity.certificate_service import ClientCertificates

    names, credentials = s.authentication.external_names, s.authentication.services
    made = ClientCertificates(
        s.config, s.metadata, s.sessions, names, s.clock, s.metrics, s.tls.client_authorities
    )
    s.client_certificates = made
    made.watch(s.tasks)
    credentials.certificates = made.authentication
    if credentials.tokens is not None:
        credentials.tokens.origins["certificate"] = made.revoked
    logins = partial(s.realms.logins, kafka=True)
    return lambda trust: CertificateIdentities(made.authentication, trust, s.clock, s.metrics, logins)
