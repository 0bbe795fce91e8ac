"""The section `auth.password_provider`: the plug-in that checks the passwords of users who are not local."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from pydantic import Field

from rivven.config.value_types import Strict


class PasswordProviderConfig(Strict):
    """The plug-in that checks the passwords of users who are not local, such as those of a directory."""

    name: str = Field(
        min_length=1,
        max_length=64,
        description="A built-in provider, or an entry point of the group rivven.password_providers.",
    )
    settings: dict[str, Any] = Field(default={}, repr=False, description="The provider's own settings.")
    prefix: str = Field(
        default="",
        max_length=64,
        description="User name prefix; required with several identity sources (OIDC issuers, mTLS).",
    )
    group_prefix: str | None = Field(
        default=None, max_length=64, description="Group name prefix; defaults to `prefix`."
    )
    timeout_secs: float = Field(
        default=5, gt=0, le=60, description="Time limit of a call, with its wait for a thread."
    )
    threads: int = Field(
        default=8, ge=1, le=64, description="Logins checked at once. Lookups have as many threads again."
    )
    cache_secs: float = Field(
        default=60,
        ge=0,
        le=3600,
        description="How long a correct password is remembered; at most a third of `recheck_secs` counts.",
    )
    recheck_secs: float = Field(
        default=300,
        ge=1,
        le=86_400,
        description="Time within which a disabled, deleted or moved user loses sessions, groups and tokens.",
    )

    @property
    def own_group_prefix(self) -> str:
        """The prefix of the provider's group names: `group_prefix`, or else `prefix`."""
        return self.prefix if self.group_prefix is None else self.group_prefix

    def principal_name(self, name: str) -> str:
        """Returns the name by which rules know a user of the provider."""
        return self.prefix + name

    def group_names(self, groups: Iterable[str]) -> tuple[str, ...]:
        """Returns the names by which rules know groups of the provider, sorted and each once."""
        return tuple(sorted({self.own_group_prefix + group for group in groups}))
