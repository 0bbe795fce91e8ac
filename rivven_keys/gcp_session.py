"""REST requests to Google Cloud KMS, with access tokens and error classification.

It needs the extra `gcp`. Errors name the request and the service's status, never its message, which may quote
the request.
"""

from __future__ import annotations

import json
import logging
import re
from functools import partial
from typing import Any, Final

from rivven_keys.provider import KeyGone, KeyProviderError, KeyRefused, ProviderUnavailable
from rivven_keys.secret_reference import SecretReference
from rivven_keys.settings import GcpKmsSettings, check_secure_url
from rivven_shared.extras import importing
from rivven_shared.per_process import PerProcess, ProcessLock

with importing("gcp"):
    import google.auth
    import requests
    from google.auth import exceptions
    from google.auth.transport.requests import Request
    from google.oauth2 import service_account

    from rivven_keys.https import https_session, network_problem

ENDPOINT: Final = "https://cloudkms.googleapis.com"
SCOPES: Final = ("https://www.googleapis.com/auth/cloudkms",)
ATTEMPTS: Final = 2
"""Attempts of an idempotent request. The caller retries too, with longer pauses."""

_HINTS: Final = {
    "PERMISSION_DENIED": ": the credentials may not do that",
    "UNAUTHENTICATED": ": the credentials are not accepted",
    "FAILED_PRECONDITION": ": the key is disabled, waits for its destruction, or has another purpose",
}


class InvalidArgument(KeyRefused):
    """Cloud KMS answered INVALID_ARGUMENT, as for a ciphertext that does not decrypt."""


class GcpSession:
    """An authenticated connection. Safe to use from several threads and after a fork."""

    def __init__(self, config: GcpKmsSettings) -> None:
        """Creates a session with Google Cloud KMS. Credentials are loaded at the first request."""
        self._config = config
        self._url = f"{(config.endpoint_url or ENDPOINT).rstrip('/')}/v1/"
        self._credentials: Any = None
        self._lock = ProcessLock()
        self._http = PerProcess(partial(https_session, self._url, config.ca_path))
        # These libraries write whole requests at level DEBUG, tokens included.
        for library in ("google.auth", "google.oauth2", "urllib3"):
            quiet = logging.getLogger(library)
            quiet.setLevel(max(quiet.level, logging.INFO))

    def call(
        self, path: str, body: dict[str, Any] | None = None, *, repeatable: bool = True
    ) -> dict[str, Any]:
        """Sends a GET request to Cloud KMS, or a POST if there is a `body`.

        `repeatable` means that the request is idempotent. Raises KeyProviderError.
        """
        if repeatable:
            for _ in range(ATTEMPTS - 1):
                try:
                    return self._authenticated_request(path, body)
                except ProviderUnavailable:
                    continue
        return self._authenticated_request(path, body)

    def close(self) -> None:
        self._http.get().close()

    def _authenticated_request(self, path: str, body: dict[str, Any] | None) -> dict[str, Any]:
        response = self._send(path, body, renew=False)
        if response.status_code == 401:  # The token was revoked, or the account's key replaced.
            response = self._send(path, body, renew=True)
        try:
            answer = response.json()
        except ValueError:
            answer = None
        if response.status_code == 200 and isinstance(answer, dict):
            return answer
        raise _response_error(path, response.status_code, answer)

    def _send(self, path: str, body: dict[str, Any] | None, *, renew: bool) -> requests.Response:
        headers = self._authorization(renew)
        http = self._http.get()
        try:
            return http.request(
                "GET" if body is None else "POST",
                self._url + path,
                json=body,
                headers=headers,
                auth=lambda request: request,  # Without this, ~/.netrc would replace the token.
                timeout=self._config.timeout_secs / ATTEMPTS,
                verify=http.verify,
                allow_redirects=False,  # A redirect could send a plain key anywhere.
            )
        except requests.RequestException as error:
            raise ProviderUnavailable(f"{path}: {network_problem(error)}") from None
        except OSError as error:
            raise KeyRefused(f"kms.ca_path: {self._config.ca_path}: {type(error).__name__}") from None

    def _authorization(self, renew: bool) -> dict[str, str]:
        """The headers with a valid token. Credentials are read again for each new one, as files change."""
        lock = self._lock.get()
        if not lock.acquire(timeout=self._config.timeout_secs):
            raise ProviderUnavailable("Google Cloud issued no access token in time")
        try:
            if renew or self._credentials is None or not self._credentials.valid:
                reference = self._config.credentials
                found = google.auth.default(SCOPES)[0] if reference is None else _service_account(reference)
                found.refresh(self._ask_for_token)
                self._credentials = found
            headers: dict[str, str] = {}
            self._credentials.apply(headers)
        except exceptions.DefaultCredentialsError:
            raise ProviderUnavailable("no credentials were found: set kms.credentials") from None
        except exceptions.GoogleAuthError as error:
            # A metadata server that is out of reach is reported as a refusal with that cause.
            if error.retryable or exceptions.TransportError in (type(error), type(error.__cause__)):
                raise ProviderUnavailable(
                    "no access token for Cloud KMS: its issuer is out of reach"
                ) from None
            raise KeyRefused("no access token for Cloud KMS: the credentials are not accepted") from None
        except OSError as error:
            raise KeyRefused(
                f"no access token for Cloud KMS (check kms.ca_path): {type(error).__name__}"
            ) from None
        finally:
            lock.release()
        return headers

    def _ask_for_token(self, *arguments: Any, **named: Any) -> Any:
        """Sends google-auth's token request with our timeout instead of its two minutes."""
        # A session of its own, because a `Request` closes its session when it is freed.
        http = https_session(self._url, self._config.ca_path)
        named |= {"timeout": self._config.timeout_secs / ATTEMPTS, "verify": http.verify}
        return Request(http)(*arguments, **named, allow_redirects=False)


def _service_account(reference: SecretReference) -> Any:
    """The credentials in the JSON key of a service account."""
    try:
        text = reference.reveal()
    except ValueError as error:  # The message names the reference, not the secret.
        raise KeyRefused(f"kms.credentials: {error}") from None
    try:
        key = json.loads(text)
        check_secure_url(key["token_uri"])
        accounts: Any = service_account.Credentials  # The library has no annotations here.
        return accounts.from_service_account_info(key, scopes=SCOPES)
    except ValueError, LookupError, TypeError, AttributeError:
        raise KeyRefused(
            f"kms.credentials: {reference}: not the JSON key of a service account with an https token_uri"
        ) from None


def _response_error(path: str, code: int, answer: object) -> KeyProviderError:
    """Converts an error response of Cloud KMS into a KeyProviderError.

    Only the service's own NOT_FOUND means that a key is gone, and never the 404 of a proxy.
    """
    error = answer.get("error") if isinstance(answer, dict) else None
    if not isinstance(error, dict) or not re.fullmatch(r"[A-Z_]{1,32}", str(error.get("status"))):
        return ProviderUnavailable(
            f"the server answered {code}, and the answer to {path} is not in the format of Cloud KMS"
        )
    status = error["status"]
    text = f"{path}: {status}"
    if code >= 500 or code in (408, 429, 499) or status == "ABORTED":
        return ProviderUnavailable(text)
    if status == "NOT_FOUND":
        return KeyGone(f"{text}: there is no such key")
    if status != "INVALID_ARGUMENT":
        return KeyRefused(text + _HINTS.get(status, ""), access_denied=status == "PERMISSION_DENIED")
    if re.search(r"(?i)crc32c|checksum", str(error.get("message"))):
        return ProviderUnavailable(f"{text}: the request was damaged on its way")
    return InvalidArgument(text)
