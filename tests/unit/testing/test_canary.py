"""The searcher for leaked secrets finds them in their usual disguises, and nothing where nothing is."""

from __future__ import annotations

import base64

import pytest

from rivven.testing.canary import leaks

SECRET = "canary-Pa55word?>"


@pytest.mark.parametrize(
    "output",
    [
        f"password={SECRET}!",
        SECRET.encode().hex(),
        SECRET.encode().hex().upper(),
        base64.b64encode(SECRET.encode()).decode(),
        base64.urlsafe_b64encode(SECRET.encode()).decode().rstrip("="),
        SECRET.encode(),
    ],
)
def test_leak_search_finds_encoded_forms_of_a_secret(output: str | bytes) -> None:
    found = leaks([SECRET], {"log": output})
    assert found
    assert all("secret 0 in log" in item and SECRET not in item for item in found)


def test_leak_search_finds_escaped_secret_bytes_in_a_repr() -> None:
    secret = b"\x00\xffcanary\n"
    assert leaks([secret], {"repr": repr({"key": secret})}) == ["escaped of secret 0 in repr"]


def test_leak_search_reports_nothing_for_clean_output() -> None:
    assert leaks([SECRET, b"\x01" * 32], {"log": "canary-Pa55wor", "other": b""}) == []


def test_leak_search_refuses_secrets_that_are_too_short() -> None:
    with pytest.raises(ValueError, match="shorter"):
        leaks(["abc"], {})
