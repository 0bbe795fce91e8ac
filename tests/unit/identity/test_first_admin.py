"""The first credential, and that nobody can start a server nobody can log in to."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from rivven.identity.first_admin import (
    NoCredentials,
    make_first_admin,
    require_credentials,
)
from rivven.identity.users import check_user_name
from rivven.protocol.scram import ScramMechanism, derive_verifier
from rivven.testing.canary import leaks


def test_the_first_admin_can_log_in_with_every_mechanism() -> None:
    admin = make_first_admin("admin", os.urandom)
    assert [verifier.mechanism for verifier in admin.verifiers] == list(ScramMechanism)
    for verifier in admin.verifiers:
        assert verifier.iterations == 8192
        assert (
            derive_verifier(verifier.mechanism, admin.password, verifier.salt, verifier.iterations)
            == verifier
        )


def test_two_bootstrapped_admins_share_no_secret() -> None:
    one, other = make_first_admin("admin", os.urandom), make_first_admin("admin", os.urandom)
    assert one.password != other.password
    assert not {v.salt for v in one.verifiers} & {v.salt for v in other.verifiers}


def test_bootstrap_admin_password_is_in_no_repr() -> None:
    admin = make_first_admin("admin", os.urandom)
    outputs = {"repr": repr(admin), "verifiers": repr(admin.verifiers)}
    secrets = [
        admin.password,
        *(verifier.stored_key for verifier in admin.verifiers),
        admin.verifiers[0].salt,
    ]
    assert leaks(secrets, outputs) == []
    assert leaks(secrets, {"shown": f"password {admin.password}"}), "the control"


@pytest.mark.parametrize("name", ["", "*", " admin", "ad\nmin", "a" * 256, "a\x00b"])
def test_bootstrap_refuses_invalid_user_names(name: str) -> None:
    with pytest.raises(ValueError, match="a user"):
        make_first_admin(name, os.urandom)


@pytest.mark.parametrize("name", ["admin", "a,b=c", "Ünï", "urn:user:1", "a b", "a" * 255])
def test_bootstrap_accepts_valid_user_names(name: str) -> None:
    check_user_name(name)


def test_start_without_any_user_is_refused_and_names_the_command_to_create_one() -> None:
    require_credentials(True, None)
    with pytest.raises(NoCredentials, match=r"rivven server init --admin admin$"):
        require_credentials(False, None)
    with pytest.raises(NoCredentials, match=r"rivven server init --config 'my config.yaml' --admin admin$"):
        require_credentials(False, Path("my config.yaml"))
