"""The section `auth.oidc`: identity providers whose signed tokens are accepted (OAUTHBEARER, HTTP bearer).

This module only validates values. `issuers_file` reads the file of issuers, and the broker fetches keys.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated, ClassVar, Literal
from urllib.parse import SplitResult, urlsplit

from pydantic import Field, field_validator, model_validator

from rivven.config.password_provider import PasswordProviderConfig
from rivven.config.principal_prefixes import prefixes_problem
from rivven.config.value_types import Address, FilePath, Strict

ISSUERS_MAX = 32  # each is a task that fetches keys, and a set of keys in memory
"""Limit (Configuration): identity providers. Refusal: exit code 3; the error names file and key.
Setting: auth.oidc.issuers."""

NAMES_MAX = 64  # audiences of one issuer
"""Limit (Configuration): audiences of an identity provider. Refusal: exit code 3; the error names file and
key. Setting: auth.oidc.issuers[].audiences."""

GROUP_ROLES_MAX = 1_000  # entries of one mapping, looked at on every change of the issuers
"""Limit (Configuration): group-to-role mappings of an identity provider. Refusal: exit code 3; the error
names file and key. Setting: auth.oidc.issuers[].group_roles."""

TEXT_MAX = 512  # characters of a URL, an audience, a claim's name
"""Limit (Configuration): each URL or name of an identity provider, in characters. Refusal: exit code 3; the
error names file and key."""

DISCOVERY_PATH = "/.well-known/openid-configuration"

_OF_THE_POD = Path("/var/run/secrets/kubernetes.io/serviceaccount")

Text = Annotated[str, Field(min_length=1, max_length=TEXT_MAX)]
Algorithm = Literal["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"]
"""The accepted algorithms are asymmetric (RFC 7518, RFC 8037): with HS256 any verifier can also sign."""


class OidcIssuerConfig(Strict):
    """One identity provider."""

    prefix_in_claim: ClassVar[bool] = False
    """Whether the user names in this identity provider's tokens already begin with `prefix`."""

    issuer: Text = Field(description="The exact value of the claim iss.")
    discovery_url: Text | None = Field(
        default=None,
        description="The provider's discovery document; by default issuer/.well-known/openid-configuration.",
    )
    jwks_url: Text | None = Field(
        default=None, description="The provider's JWKS; if set, discovery is skipped."
    )
    audiences: list[Text] = Field(
        min_length=1, max_length=NAMES_MAX, description="Accepted values of the token's aud claim."
    )
    algorithms: list[Algorithm] = Field(
        default=["RS256", "ES256"], min_length=1, description="Signature algorithms accepted."
    )
    token_types: list[Literal["JWT", "at+jwt"]] = Field(
        default=["JWT", "at+jwt"],
        min_length=1,
        description="Values of the header typ accepted; a missing one counts as JWT.",
    )
    clock_skew_secs: int = Field(
        default=30, ge=0, le=300, description="Tolerated clock skew between provider and broker."
    )
    principal_claim: Text = Field(default="sub", description="The claim that becomes the user's name.")
    groups_claim: Text | None = Field(
        default=None,
        description="The claim with the names of groups; a path into nested claims starts with a slash.",
    )
    prefix: str = Field(
        default="",
        max_length=64,
        description="User name prefix; required with several identity sources (OIDC issuers, mTLS).",
    )
    group_prefix: str | None = Field(
        default=None, max_length=64, description="Group name prefix; defaults to `prefix`."
    )
    group_roles: dict[Text, Text] = Field(
        default={},
        max_length=GROUP_ROLES_MAX,
        description="Maps the provider's group names to roles.",
    )
    ca_path: FilePath | None = Field(
        default=None,
        description="CAs trusted for the provider; the system's by default.",
    )
    token_path: FilePath | None = Field(
        default=None,
        description="A file with the broker's bearer token, for a provider that requires one for its keys. "
        "It goes only to the host and port of jwks_url, or else of the discovery document.",
    )
    jwks_refresh_secs: int = Field(
        default=300, ge=10, le=86_400, description="How often the JWKS is fetched."
    )

    @property
    def own_group_prefix(self) -> str:
        """The prefix of this issuer's group names: `group_prefix`, or else `prefix`."""
        return self.prefix if self.group_prefix is None else self.group_prefix

    @field_validator("issuer", "discovery_url", "jwks_url")
    @classmethod
    def _is_url(cls, url: str | None) -> str | None:
        if url is not None:
            split_url(url)
        return url

    @model_validator(mode="after")
    def _check_consistency(self) -> OidcIssuerConfig:
        if self.discovery_url is not None and self.jwks_url is not None:
            raise ValueError("jwks_url replaces discovery: remove it or discovery_url")
        if self.group_roles and self.groups_claim is None:
            raise ValueError("group_roles has no meaning without groups_claim")
        if self.token_path is not None and url_problem(self.document_url, insecure=False):
            raise ValueError("token_path: a token is sent only over https")
        return self

    @property
    def document_url(self) -> str:
        """The URL that is fetched first: the key set if `jwks_url` is set, else the discovery document."""
        default = self.issuer.rstrip("/") + DISCOVERY_PATH
        return self.jwks_url or self.discovery_url or default


class _ServiceAccounts(OidcIssuerConfig):
    prefix_in_claim: ClassVar[bool] = True


class KubernetesLoginsConfig(Strict):
    """The service accounts of the Kubernetes cluster in which the broker runs."""

    audiences: list[Text] = Field(
        min_length=1,
        max_length=NAMES_MAX,
        description="Accepted values of the token's aud claim; not those of the API server.",
    )
    api_server: Text = Field(
        default="https://kubernetes.default.svc",
        description="The Kubernetes API server, which provides the signing keys.",
    )
    token_path: FilePath = Field(
        default=_OF_THE_POD / "token",
        description="The broker's own token, which names the issuer and goes only to api_server.",
    )
    ca_path: FilePath = Field(default=_OF_THE_POD / "ca.crt", description="CAs trusted for api_server.")
    former_issuer_secs: int = Field(
        default=86_400,  # A kubelet replaces every token once it is a day old.
        ge=0,
        le=604_800,
        description="For how long the former issuer is trusted after the broker's own token names a new one.",
    )

    @field_validator("api_server")
    @classmethod
    def _is_https(cls, url: str) -> str:
        if split_url(url).scheme != "https" or "?" in url:
            raise ValueError("the value must be a URL that starts with https://, without a query")
        return url

    def as_issuer(self, issuer: str) -> OidcIssuerConfig:
        """Returns the equivalent OIDC issuer.

        Users and groups keep their Kubernetes names, whatever other issuers exist.
        """
        return _ServiceAccounts.model_construct(
            issuer=issuer,
            jwks_url=self.api_server.rstrip("/") + "/openid/v1/jwks",
            audiences=self.audiences,
            algorithms=["RS256", "ES256", "ES384", "ES512"],
            prefix="system:serviceaccount:",
            groups_claim="/kubernetes.io/namespace",
            group_prefix="system:serviceaccounts:",
            ca_path=self.ca_path,
            token_path=self.token_path,
        )


class OidcConfig(Strict):
    """Identity providers (OpenID Connect, OAuth 2.0 access tokens as JWTs)."""

    issuers: list[OidcIssuerConfig] = Field(
        default=[], max_length=ISSUERS_MAX, description="Identity providers."
    )
    issuers_file: FilePath | None = Field(
        default=None,
        description="A YAML file with more issuers under the key issuers, reloaded when it changes. Removing "
        "an issuer closes its users' connections.",
    )
    kubernetes: KubernetesLoginsConfig | None = Field(
        default=None, description="Lets pods authenticate with their service account tokens."
    )

    @property
    def given(self) -> bool:
        """Whether any issuer, or a file of issuers, is configured."""
        return bool(self.known_issuers) or self.issuers_file is not None

    @property
    def known_issuers(self) -> list[OidcIssuerConfig]:
        """The issuers that are known without reading a file.

        Kubernetes' is named by its API server's address.
        """
        own = self.kubernetes
        return [*self.issuers, *([own.as_issuer(own.api_server)] if own else [])]


def split_url(url: str) -> SplitResult:
    """The parts of an absolute http or https URL without user, query or fragment. Raises ValueError."""
    if problem := _syntax_problem(url):
        raise ValueError(f"the value {problem}")
    return urlsplit(url)


def _syntax_problem(url: str) -> str | None:
    """What is wrong with the form of `url`, in words that can follow its name."""
    try:
        parts = urlsplit(url)
    except ValueError as error:
        return f"must be a URL: {error}"
    if parts.scheme not in ("https", "http") or not parts.hostname:
        return "must be a URL that starts with https://"
    if parts.username is not None or parts.password is not None or parts.fragment:
        return "must not hold a user, a password or a fragment"
    if not url.isascii() or not url.isprintable() or " " in url:
        return "must hold printable ASCII characters only"
    try:
        parts.port  # noqa: B018 - raises ValueError for what is no port
    except ValueError as error:
        return f"must have a valid port: {error}"
    return None


def url_problem(url: str, insecure: bool) -> str | None:
    """Why keys must not be fetched from `url`, or None if they may be. An attacker who changed keys on an
    unencrypted connection could log in as anybody."""
    if problem := _syntax_problem(url):
        return problem
    parts = urlsplit(url)
    if parts.scheme == "https" or (insecure and Address(parts.hostname or "", 0).loopback):
        return None
    return "must be https (http only to this machine, with insecure: true)"


def issuers_problem(
    issuers: Sequence[OidcIssuerConfig],
    insecure: bool,
    others: Mapping[str, str] | None = None,
    provider: PasswordProviderConfig | None = None,
) -> str | None:
    """Why these issuers cannot be trusted together, or None if they can. `others` maps the labels of other
    identity sources to their prefixes. The text starts with the key of the offending issuer."""
    for index, issuer in enumerate(issuers):
        problem = url_problem(issuer.document_url, insecure)
        if problem:
            return f"issuers[{index}]: {issuer.document_url} {problem}"
    if len({issuer.issuer for issuer in issuers}) < len(issuers):
        return "issuers: an issuer is given twice"
    if len(issuers) > ISSUERS_MAX:
        return f"issuers: more than {ISSUERS_MAX}"
    users = {f"issuer {issuer.issuer}": issuer.prefix for issuer in issuers} | dict(others or {})
    groups = {f"issuer {issuer.issuer}": issuer.own_group_prefix for issuer in issuers if issuer.groups_claim}
    if provider is not None:
        users["auth.password_provider"] = provider.prefix
        groups["auth.password_provider"] = provider.own_group_prefix
    return prefixes_problem(users, "prefix") or prefixes_problem(groups, "group_prefix")
