"""Connects the password provider and the installed SASL mechanisms to a running broker."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Collection, Iterator
from functools import partial

from rivven.api.realm_security import Realm
from rivven.app.services import Services, Stage
from rivven.cluster.metadata.group_configs import GroupConfigs
from rivven.cluster.metadata.read_barrier import CatchUp
from rivven.cluster.metadata.tokens import Tokens
from rivven.config.password_provider import PasswordProviderConfig
from rivven.core.plugin_lookup import UnknownExtension
from rivven.http.relay.refusal_question import ClearRefusals
from rivven.identity.authenticator import OWN_MECHANISMS, PROVIDER, AuthenticatorSource, Credential
from rivven.identity.external_principal_names import ExternalNames
from rivven.identity.installed_mechanisms import (
    THREADS,
    GuardedMechanism,
    SeparatingExecutor,
    identity_problem,
)
from rivven.identity.plugin_threads import PluginThreads
from rivven.identity.providers.provider_account_sharing import AccountSharing
from rivven.identity.providers.provider_calls import ProviderCalls
from rivven.identity.providers.provider_loader import load_password_provider, no_lookup_warning
from rivven.identity.providers.provider_logins import ClusterView, ProviderLogins
from rivven.identity.providers.provider_rechecks import ProviderRechecks
from rivven.rights.authorizer import Subject
from rivven.types import Principal
from rivven_shared.token_text import is_token_id

_log = logging.getLogger("rivven.auth")


def start_password_provider(s: Services, section: PasswordProviderConfig) -> None:
    """Lets the provider check the passwords of users who are not local. Raises StartFailed."""
    try:
        provider = load_password_provider(section)
    except UnknownExtension as error:
        raise error.as_start_failure("auth.password_provider.name", "name an installed provider") from None
    s.provider_settings = dict(getattr(provider, "shared_settings", {}))
    calls = ProviderCalls(provider, threads=section.threads, timeout_secs=section.timeout_secs)
    s.on_stop(Stage.REQUESTS, calls.close)
    own = s.authentication
    cluster = ClusterView(CatchUp(s.metadata).wait, partial(_has_token, s))
    logins = ProviderLogins(
        section, calls, own.services, cluster, own.external_names, s.clock, s.metrics, s.tasks, os.urandom(32)
    )
    own.provider = own.passwords.provider = own.lookup.provider = logins
    logins.on_groups.append(s.tokens.owners.logged_in)
    s.questions.add(ClearRefusals.answered_by(lambda asked: logins.clear_refusals(asked.name)))
    logins.on_change.append(lambda why: s.sessions.recheck_soon(why))
    s.sessions.validators.append(logins.session_problem)
    assert own.services.tokens is not None
    own.services.tokens.origins[PROVIDER] = logins.no_longer_valid
    own.services.tokens.judge_maker = logins.maker_problem
    if calls.lookup_problem:
        _log.warning("%s", no_lookup_warning(section.name, calls.lookup_problem))
        return
    logins.on_answer.append(s.departures.provider_answered)
    s.departures.can_look_up = True
    s.departures.awaits_provider = partial(_awaits_answer, logins)
    writers = partial(_dead_letter_writers, s, logins)
    installed = set(s.config.offered_mechanisms) - OWN_MECHANISMS
    rechecks = ProviderRechecks(
        logins,
        s.sessions,
        s.tokens,
        s.departures,
        writers,
        s.clock,
        s.metrics,
        has_installed_mechanisms=bool(installed),
    )
    sharing = None
    if calls.account is not None and s.cluster is not None:
        sharing = AccountSharing(calls.account, s.questions)
        s.tasks.spawn(sharing.run(), "account of the password provider")
    s.tasks.spawn(_recheck_users(rechecks, sharing), "users of the password provider")


async def _recheck_users(rechecks: ProviderRechecks, sharing: AccountSharing | None) -> None:
    if sharing is not None:
        await sharing.catch_up()
    await rechecks.run()


def _awaits_answer(logins: ProviderLogins, user: Principal) -> bool:
    name = logins.name_of(user)
    return name is not None and logins.standing_of(name) is None


def _has_token(s: Services, text: str) -> bool:
    if not is_token_id(text):
        return False
    root = s.metadata.image
    images = root, *(root.realms.images[tenant] for tenant in root.realms.tenants)
    return any(image.of(Tokens).find(text) is not None for image in images)


def _dead_letter_writers(s: Services, logins: ProviderLogins) -> Iterator[str]:
    for writer in s.metadata.image.of(GroupConfigs).writers.values():
        if writer.is_provided and (name := logins.name_of(Principal.parse(writer.principal))):
            yield name


def guard_mechanisms(
    s: Services, source: AuthenticatorSource, installed: Collection[str]
) -> AuthenticatorSource:
    """Returns the mechanisms, with a guard around each installed one."""
    asyncio.get_running_loop().set_default_executor(SeparatingExecutor(thread_name_prefix="asyncio"))

    def names_in(realm: str) -> ExternalNames | None:
        owner = s.realms.of(realm) if realm else s.authentication
        return None if owner is None else owner.external_names

    def no_longer_valid(subject: Subject, credential: Credential) -> str | None:
        """Ends a session whose name has become a local one. A client certificate is not its identity."""
        if subject.mechanism not in installed or credential.kind == "certificate":
            return None
        names = names_in(subject.principal.realm)
        if names is None:
            return "there is no such tenant"
        return identity_problem(names, subject.principal, subject.groups, credential)

    def set_up(realm: Realm | None) -> None:
        (realm or s.sessions).validators.append(no_longer_valid)
        (realm or s.authentication).lookup.has_installed_mechanisms = True

    _in_root_and_tenants(s, set_up)
    guarded = dict(source)
    for name in installed:
        threads = PluginThreads(THREADS, "rivven-mechanism")
        s.on_stop(Stage.REQUESTS, threads.shutdown)
        guarded[name] = GuardedMechanism(source[name], names_in, threads, s.tasks)
    return guarded


def _in_root_and_tenants(s: Services, set_up: Callable[[Realm | None], None]) -> None:
    """Calls `set_up` with None for the root, and with each tenant that is or will be in use."""

    def set_up_tenant(realm: Realm) -> None:
        if realm.tenant is realm:
            set_up(realm)

    set_up(None)
    for realm in list(s.realms.built.values()):
        set_up_tenant(realm)
    s.realms.on_built.append(set_up_tenant)
