"""The optional packages of the broker and the client, and the command that installs them."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from importlib.util import find_spec
from typing import Final

PACKAGES: Final = {
    "aws": ("boto3",),
    "cedar": ("cedarpy",),
    "gcp": ("google-auth", "requests"),
    "ldap": ("python-ldap",),
    "oidc": ("PyJWT", "httpx"),
    "pkcs11": ("python-pkcs11",),
    "postgres": ("psycopg2-binary",),
    "query": ("duckdb", "fastavro", "googleapis-common-protos", "protobuf", "pyarrow"),
    "registry": ("avro", "fastavro", "googleapis-common-protos", "grpcio-tools", "jsonschema-rs", "protobuf"),
    "tracing": ("opentelemetry-sdk", "opentelemetry-exporter-otlp-proto-http"),
    "uvloop": ("uvloop",),
    "vault": ("hvac", "requests"),
    "wasm": ("wasmtime",),
}
"""What each extra of rivven-broker installs."""

CLIENT_PACKAGES: Final = {
    "avro": ("fastavro",),
    "django": ("Django",),
    "json-schema": ("jsonschema-rs",),
    "passphrases": ("argon2-cffi",),
    "protobuf": ("protobuf",),
    "taskiq": ("taskiq==0.13.*",),
    "tracing": ("opentelemetry-api",),
} | {extra: PACKAGES[extra] for extra in ("aws", "gcp", "pkcs11", "query", "vault")}
"""What each extra of rivven-client installs."""


class MissingExtra(ModuleNotFoundError):
    """An optional package cannot be imported. The message ends with how to get it."""


def installer() -> list[str]:
    """The command that installs into the running Python. The environments of uv and pipx have no pip."""
    if find_spec("pip") is not None:
        return [sys.executable, "-m", "pip", "install"]
    from importlib.metadata import distributions  # It is slow to import.

    # The broker and the client both depend on msgspec, so its installer is the one that the user has.
    if any((each.read_text("INSTALLER") or "").strip() == "uv" for each in distributions(name="msgspec")):
        return ["uv", "pip", "install", "--python", sys.executable]
    return ["pip3", "--python", sys.executable, "install"]


def how_to_install(extra: str, packages: Mapping[str, tuple[str, ...]] = PACKAGES) -> str:
    """The command that installs the packages of an extra into the running Python.

    It names the packages themselves, because an index may hold something else under this project's name.
    """
    return shlex.join([*installer(), *packages[extra]])


@contextmanager
def importing(extra: str, packages: Mapping[str, tuple[str, ...]] = PACKAGES) -> Iterator[None]:
    """Wraps the imports of an extra's packages, and turns an ImportError into MissingExtra."""
    try:
        yield
    except MissingExtra:
        raise
    except ImportError as error:
        cure = f"install the extra `{extra}`: {how_to_install(extra, packages)}"
        if extra == "query" and find_spec("rivven_slim_image"):
            cure = "the slim image lacks the extra `query`: use the image without `-slim` in its tag"
        raise MissingExtra(f"{error}; {cure}", name=error.name) from None
