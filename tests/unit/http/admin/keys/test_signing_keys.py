"""Rows about signing keys: which signer answers under which name, with encryption on and off."""

from __future__ import annotations

import pytest

from rivven.http.admin.problem_details import Problem
from tests.unit.http.admin.key_world import Keys, World


@pytest.mark.parametrize("name", ["audit", "erasure"])
async def test_signing_key_routes_list_and_rotate_both_signing_keys_when_encryption_is_on(name: str) -> None:
    keys = Keys()
    world = World(keys)
    assert [item.key_id for item in (await world("GET", "/signing/{name}", {"name": name})).items] == [
        "aa",
        "bb",
    ]
    assert (await world("POST", "/signing/{name}/rotate", {"name": name})).key_id == "cc"
    assert keys.asked == [("sign", name)]


@pytest.mark.parametrize("name", ["erasure", "token-hash", ""])
async def test_without_encryption_only_the_audit_signing_key_exists(name: str) -> None:
    world = World(None)
    for method, path in (("GET", "/signing/{name}"), ("POST", "/signing/{name}/rotate")):
        with pytest.raises(Problem) as caught:
            await world(method, path, {"name": name})
        assert caught.value.status == 501
