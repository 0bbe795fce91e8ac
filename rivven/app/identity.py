"""Starts the ways to log in: passwords, tokens, OpenID Connect and client certificates."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from functools import partial

from rivven.api.authentication import CertificateIdentities
from rivven.api.realms import LiveRealms, Realm, RealmSource
from rivven.app.network import asks_for_certificates
from rivven.app.secrets import (
    backup_secret,
    bridge_secret,
    decoy_key,
    mask_secret,
    signing_secret,
    token_key,
    wasm_secret,
)
from rivven.app.services import Services, Stage
from rivven.cluster.metadata.token_records import Token
from rivven.cluster.metadata.tokens import Tokens
from rivven.cluster.metadata.wasm import ChangeWasm, WasmSuccession
from rivven.identity.authenticator import TRANSFORM, Credential
from rivven.identity.oidc_service import start_oidc
from rivven.identity.service import Authentication
from rivven.identity.session_rechecks import SessionsFollowMetadata
from rivven.identity.token_text import TokenHashKeys
from rivven.identity.token_upkeep import open_tokens
from rivven.keys.agreed_secret import AgreedSecret
from rivven.keys.secret_rotation import SecretRotation, SigningSecret
from rivven.keys.secrets import BACKUP_SEALING, BRIDGE_SEALING, MASK_TOKEN, WASM_SIGNING
from rivven.rights.live_policies import open_tenant_policies
from rivven.tls.trust import ClientTrust


def open_users(s: Services) -> None:
    key = decoy_key(s.storage.secrets)
    s.authentication = Authentication(s.config, s.metadata, s.clock, s.metrics, key)
    s.on_stop(Stage.REQUESTS, s.authentication.close)


def start_tokens(s: Services) -> None:
    keys = s.token_keys = TokenHashKeys(token_key(s.storage.secrets))
    tokens = open_tokens(keys, s.authentication, s.metadata, s.sessions, s.clock, s.tasks)
    s.on_stop(Stage.DATA, tokens.close)
    s.tokens = tokens.service
    signing = s.signing_secret = SigningSecret(signing_secret(s.storage.secrets))
    secret = partial(AgreedSecret, s.storage.secrets, s.metadata, os.urandom)
    s.mask_secret = secret(MASK_TOKEN, "make tokens", mask_secret(s.storage.secrets))
    s.wasm_secret = secret(WASM_SIGNING, "sign", wasm_secret(s.storage.secrets), partial(_hand_over, s))
    sealing = bridge_secret(s.storage.secrets)
    s.bridge_secret = secret(BRIDGE_SEALING, "log in for bridges", sealing, partial(_seal_again, s))
    agreed = s.mask_secret, s.wasm_secret, s.bridge_secret
    # This one is never rotated, so that every key store in the bucket opens every snapshot.
    s.backup_secret = secret(BACKUP_SEALING, "back up the metadata", backup_secret(s.storage.secrets))
    sharing = None
    if s.cluster:
        sharing = s.cluster.share_identity(
            s.metadata, s.authentication, keys, tokens, signing, (*agreed, s.backup_secret)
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
        agreed,
    )


async def _hand_over(s: Services, old: bytes, new: bytes) -> None:
    """The old key names the new one, so that runners which have pinned the old key go on."""
    from rivven_keys.wasm_signatures import public_of, succession

    await s.metadata.submit(ChangeWasm(WasmSuccession(succession(old, public_of(new)))))


async def _seal_again(s: Services, old: bytes, new: bytes) -> None:
    from rivven.features.bridges.credentials import seal_again

    await seal_again(s.metadata, old, new, os.urandom)


def _all_tokens(s: Services) -> Iterator[Token]:
    """Those of the tenants too, because they are hashed under the same keys."""
    image = s.metadata.image
    for each in (image, *map(image.realms.images.__getitem__, image.realms.tenants)):
        yield from each.of(Tokens)


def open_realms(s: Services) -> None:
    """Raises StartFailed for policies that cannot be used, even while there is no tenant."""
    policies = open_tenant_policies(s.config.tenants.policy_dir, s.metrics, s.clock)
    if policies is not None:
        s.tasks.spawn(policies.watch(), "policies of tenants")

    def source() -> RealmSource:
        from rivven.features.tenants.realm_builder import RealmBuilder  # Only tenants need it.

        return RealmBuilder(s, policies)

    s.realms = LiveRealms(s.metadata, s.authentication.services, source)
    _judge_tokens(s, None)
    s.realms.on_built.append(partial(_judge_tokens, s))


def _judge_tokens(s: Services, realm: Realm | None) -> None:
    """A transform's token counts only while its deployment does, and a consent only within its regions."""

    def judge(origin: Credential) -> str | None:
        from rivven.features.transforms.rights import TransformRights  # Only transforms need it.

        if realm is None:
            root = TransformRights("", s.metadata, s.chain, s.roles, s.tokens, s.authentication.services)
            return root.judge(origin)
        namespace = s.realms.of(origin.issuer)
        return "its namespace is gone" if namespace is None else TransformRights.of(namespace).judge(origin)

    tokens = s.authentication.services.tokens if realm is None else realm.authentication.tokens
    if tokens is not None and (realm is None or realm.tenant is realm):
        tokens.origins[TRANSFORM] = judge
        tokens.consents = lambda realm, consent: s.regions.consent_problem(realm, consent)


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
    SessionsFollowMetadata(s.sessions, s.metadata, s.clock)


def start_certificates(s: Services) -> Callable[[Callable[[], ClientTrust]], CertificateIdentities] | None:
    """The check of client certificates against a listener's trust, or None if no listener asks for them."""
    asking = any(asks_for_certificates(s.config, listener) for listener in s.config.listeners)
    if not asking and not s.config.admin_asks_for_certificates:
        return None
    from rivven.identity.certificate_service import ClientCertificates

    names, credentials = s.authentication.external_names, s.authentication.services
    made = ClientCertificates(s.config, s.metadata, s.sessions, names, s.clock, s.metrics)
    made.watch(s.tasks)
    credentials.certificates = made.authentication
    if credentials.tokens is not None:
        credentials.tokens.origins["certificate"] = made.revoked
    logins = partial(s.realms.logins, kafka=True)
    return lambda trust: CertificateIdentities(made.authentication, trust, s.clock, s.metrics, logins)
