"""Creates the first user of a data directory. Its password is shown once; only verifiers are stored.

Nobody can log in to create the first user, so it is made here: by the first start in development, by
``rivven server init`` elsewhere. What it returns must be submitted to the metadata by the caller, AFTER the
client files are written and BEFORE the password is shown: a crash in between then repeats the first start
instead of losing the password. It must not print or log.
"""

from __future__ import annotations

import shlex
from dataclasses import dataclass, field
from pathlib import Path

from rivven.identity.authenticator import Entropy
from rivven.identity.passwords import GENERATED_ITERATIONS, generate_password, verifiers_of
from rivven.identity.users import check_user_name
from rivven.protocol.scram import ScramVerifier

DEV_ADMIN = "admin"

NO_ADMINISTRATOR_HINT = (
    "If the only administrator was deleted or demoted, put a user into auth.users_file, and name it in"
    " authorization.super_users: see docs/secure/authentication-runbooks.md"
)


class NoCredentials(Exception):
    """A server that requires authentication has no user; `hint` says which command makes one."""

    def __init__(self, reason: str, hint: str) -> None:
        super().__init__(f"{reason}; {hint}")
        self.reason = reason
        self.hint = hint


@dataclass(frozen=True, slots=True)
class FirstAdmin:
    """The first user: its password (to be shown once) and its verifiers (to be submitted)."""

    name: str
    password: str = field(repr=False)
    verifiers: tuple[ScramVerifier, ...]


def make_first_admin(name: str, entropy: Entropy, iterations: int = GENERATED_ITERATIONS) -> FirstAdmin:
    """A user with a random password and verifiers for every SCRAM mechanism.

    Raises ValueError for a name that cannot be a user.
    """
    check_user_name(name)
    password = generate_password(entropy)
    return FirstAdmin(name, password, verifiers_of(password, entropy, iterations))


def require_credentials(any_user: bool, config_path: Path | None) -> None:
    """Raises NoCredentials when there is no user and so nobody could ever log in."""
    if any_user:
        return
    config = f" --config {shlex.quote(str(config_path))}" if config_path is not None else ""
    raise NoCredentials(
        "no user exists yet, so nobody could log in",
        f"make the first one with: rivven server init{config} --admin admin",
    )
