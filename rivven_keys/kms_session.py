"""Sets up the credentials, region and request limits for every AWS client of the provider `kms`.

It needs the extra `aws` and requests no keys. Configured secrets are passed to the SDK and not kept here.
"""

from __future__ import annotations

import os
import re
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from rivven_keys.provider import KeyRefused, ProviderUnavailable
from rivven_keys.settings import KmsSettings
from rivven_shared.extras import importing
from rivven_shared.tls_sockets import forget_errors

with importing("aws"):
    import boto3
    import botocore.httpsession
    import botocore.session
    from botocore.config import Config as ClientConfig
    from botocore.credentials import (
        AssumeRoleCredentialFetcher,
        CredentialProvider,
        CredentialResolver,
        DeferredRefreshableCredentials,
    )

ATTEMPTS: Final = 2
"""Attempts per call. The caller retries too, with longer pauses."""
CONNECTIONS_MAX: Final = 16
"""Most concurrent calls, which a start with many topics needs."""
ROLE_SESSION_NAME: Final = "rivven"

EXPIRED: Final = ("ExpiredToken", "ExpiredTokenException")
"""The AWS error codes for expired credentials.

After one, the session is opened anew, because the SDK never refreshes credentials that have no expiry time.
"""

ARN: Final = re.compile(r"arn:[\w-]+:kms:(?P<region>[\w-]+):(?P<account>\d{12}):(?P<resource>[\w:/.-]+)$")
"""Matches the ARN of a key or an alias."""


def client_config(config: KmsSettings) -> ClientConfig:
    """Returns the timeouts, retries and connection limit of every AWS client. All attempts of a call together
    take about `timeout_secs`.
    """
    return ClientConfig(
        connect_timeout=config.timeout_secs / ATTEMPTS,
        read_timeout=config.timeout_secs / ATTEMPTS,
        retries={"mode": "standard", "total_max_attempts": ATTEMPTS},
        max_pool_connections=CONNECTIONS_MAX,
        # No proxy may see keys that are sent without TLS. None means the environment's proxies.
        proxies={} if urlsplit(config.endpoint_url or "").scheme == "http" else None,
    )


def shared_files() -> list[str]:
    """The files in which the SDK's own chain looks for credentials."""
    core = botocore.session.Session()
    return [core.get_config_variable(name) for name in ("credentials_file", "config_file")]


def credentials_version(config: KmsSettings, files: list[str]) -> int:
    """Returns a number that changes whenever the AWS credentials do.

    A session reads them only once, so it must then be replaced. Raises ValueError.
    """
    references = (config.access_key_id, config.secret_access_key, config.external_id)
    contents: list[str | bytes] = [each.reveal() for each in references if each is not None]
    if config.access_key_id is None:
        for file in files:
            with suppress(OSError, RuntimeError):  # RuntimeError: the user has no home directory.
                contents.append(Path(os.path.expandvars(file)).expanduser().read_bytes())
    return hash(tuple(contents))


def open_session(config: KmsSettings) -> Any:
    """Use the configured credentials or the SDK's own chain, and assume the role if there is one."""
    _use_gevent_ssl()
    core = _new_session()
    if config.access_key_id is not None and config.secret_access_key is not None:
        try:
            core.set_credentials(config.access_key_id.reveal(), config.secret_access_key.reveal())
        except ValueError as error:  # The message names the reference, not the secret.
            raise KeyRefused(f"kms: {error}") from None
    if config.role_arn is None:
        return boto3.Session(botocore_session=core)
    role = _new_session()
    role.register_component("credential_provider", CredentialResolver([_AssumedRole(core, config)]))
    return boto3.Session(botocore_session=role)


def _new_session() -> Any:
    """The SDK makes its own TLS contexts, so its failures are isolated around each attempt of a request."""
    session = botocore.session.Session()
    for event in ("before-send", "response-received"):
        session.register(event, lambda **_: forget_errors())
    return session


def _use_gevent_ssl() -> None:
    """Gives the SDK gevent's class of TLS contexts, if gevent has patched `ssl` since the SDK's import.

    `gunicorn --preload` does that. The class that the SDK has kept then only raises RecursionError.
    """
    if ssl.SSLContext.__module__.startswith("gevent."):
        botocore.httpsession.SSLContext = ssl.SSLContext


class _AssumedRole(CredentialProvider):  # type: ignore[misc]
    """Credentials of a role, renewed before they expire."""

    METHOD = "assume-role"
    CANONICAL_NAME = "custom-rivven-role"

    def __init__(self, source: Any, config: KmsSettings) -> None:
        super().__init__()
        self._source = source
        self._config = config

    def load(self) -> Any:
        return DeferredRefreshableCredentials(refresh_using=self._assume_role, method=self.METHOD)

    def _assume_role(self) -> Any:
        config = self._config
        arguments = {"RoleSessionName": ROLE_SESSION_NAME}
        if config.external_id is not None:
            try:
                arguments["ExternalId"] = config.external_id.reveal()
            except ValueError as error:
                raise KeyRefused(f"kms.external_id: {error}") from None
        credentials = self._source.get_credentials()
        if credentials is None:
            raise ProviderUnavailable(
                "there are no credentials with which to assume the role in kms.role_arn"
            )
        fetcher = AssumeRoleCredentialFetcher(
            self._sts, credentials, config.role_arn, extra_args=arguments, expiry_window_seconds=None
        )
        return fetcher.fetch_credentials()

    def _sts(self, service: str, **parameters: Any) -> Any:
        """Returns an STS client in the key's region, with the same limits as the KMS clients."""
        region = self._config.region or region_of(str(self._config.key_id))
        return self._source.create_client(
            service, region_name=region, config=client_config(self._config), **parameters
        )


def region_of(name: str) -> str | None:
    """The region an ARN names."""
    arn = ARN.match(name)
    return arn["region"] if arn is not None else None
