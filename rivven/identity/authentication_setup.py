"""Sets up authentication: the users, the fake verifiers for unknown users (decoys), and the SASL mechanisms.
It also announces their changes.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

from rivven.clock import Clock
from rivven.cluster.metadata.image import ImageReplaced
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.users import (
    DynamicUsers,
    ScramDeleted,
    ScramUpserted,
    UserForgotten,
    UserSettingsChanged,
)
from rivven.config.models import Config
from rivven.core.plugin_lookup import UnknownExtension
from rivven.core.tasks import Tasks
from rivven.identity.authenticator import AuthenticatorSource
from rivven.identity.authenticator_services import AuthenticationServices
from rivven.identity.decoy_credentials import Decoys, VerifierShape
from rivven.identity.external_principal_names import ExternalNames, OwnNames
from rivven.identity.mechanism_loader import load_authenticators
from rivven.identity.name_lookup import NameLookup
from rivven.identity.password_check_queue import PasswordVerifications
from rivven.identity.sessions import Sessions
from rivven.identity.users import Users
from rivven.telemetry import Metrics

if TYPE_CHECKING:
    from rivven.identity.providers.provider_logins import ProviderLogins
    from rivven.identity.users_file_watcher import UsersFile

_OF_USERS = (ImageReplaced, ScramUpserted, ScramDeleted, UserSettingsChanged, UserForgotten)


class Authentication:
    """A broker's authentication, built once the metadata is open. `decoy_key` is the secret from which the
    challenges for unknown users are derived. Raises StartFailed."""

    def __init__(
        self, config: Config, metadata: MetadataService, clock: Clock, metrics: Metrics, decoy_key: bytes
    ) -> None:
        self.users = Users(DynamicUsers(lambda: metadata.image))
        shapes = [
            VerifierShape(shape.iterations, shape.salt_bytes) for shape in config.auth.scram.decoy_shapes
        ]
        decoys = self.decoys = Decoys(decoy_key, shapes)
        self.clock = clock
        self.passwords = PasswordVerifications(
            self.users,
            lambda user: decoys.password(user, self.users.argon2),
            clock,
            os.urandom,
            name_digest=decoys.name_digest,
        )
        metrics.watch_passwords(
            lambda: self.passwords.waiting,
            lambda: self.passwords.derivations,
            lambda: self.passwords.refused_for_room,
        )
        self.services = AuthenticationServices(self.users, decoys, self.passwords)
        self.lookup = NameLookup(self.users, lambda: self.services.issuers)
        super_users = frozenset(user.partition(":")[2] for user in config.authorization.super_users)
        self.external_names = ExternalNames(OwnNames(self.users, super_users))
        self.provider: ProviderLogins | None = None
        """The logins through the password provider, if one is configured."""
        self._file: UsersFile | None = None
        if config.auth.users_file is not None:
            from rivven.identity.users_file_watcher import (
                UsersFile,  # with its YAML parser, which others do not need
            )

            self._file = UsersFile(config.auth.users_file, self.users, metrics, os.urandom(32))
            self._file.load()
        metadata.on_commit(self._on_metadata_commit)

    def start(self, sessions: Sessions, tasks: Tasks) -> None:
        """Watch the users file, and end the sessions that a change to their user makes invalid."""
        users = self.users
        sessions.validators.append(
            lambda subject, credential: users.no_longer_valid(credential, subject.groups)
        )
        if self._file is not None:
            self._file.changed = lambda: sessions.recheck_soon("the users file changed")
            tasks.spawn(self._file.follow(), "users file")

    def close(self) -> None:
        """Shut down password verification."""
        self.passwords.close()

    def _on_metadata_commit(self, events: tuple[Any, ...]) -> None:
        if any(isinstance(event, _OF_USERS) for event in events):
            self.users.changed()


def load_mechanisms(config: Config) -> AuthenticatorSource:
    """The factories of every mechanism some listener offers. Raises StartFailed."""
    try:
        return load_authenticators(config.offered_mechanisms, config.auth.mechanism_settings)
    except UnknownExtension as error:
        raise error.as_start_failure("listeners.sasl", "name an installed mechanism") from None
