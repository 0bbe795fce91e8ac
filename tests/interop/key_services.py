"""The configuration of a broker whose KEKs are in a key service."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.conformance.encrypted import encryption
from tests.shipped.kms import ACCESS_KEY, REGION, ScriptedKms

PROVIDER_SECONDS = 25  # how long a start waits for its provider; well above a start on a busy machine


def kms_section(url: str, directory: Path, **fields: object) -> dict[str, Any]:
    """Credentials in files, as a secret of Kubernetes would be mounted."""
    for name, text in zip(("id", "secret"), ACCESS_KEY, strict=True):
        (directory / name).write_text(text)
    known: dict[str, object] = {
        "key_id": ScriptedKms.ALIAS,
        "region": REGION,
        "endpoint_url": url,
        "access_key_id": f"file:{directory / 'id'}",
        "secret_access_key": f"file:{directory / 'secret'}",
    }
    return encryption(key_source="kms", provider_timeout_secs=PROVIDER_SECONDS, kms=known | fields)
