"""The section admin.sso."""

import pytest

from rivven.config.load import ConfigError, validate
from tests.unit.config.oidc_samples import BASE, ISSUER

SSO = {"issuer": ISSUER["issuer"], "client_id": "console", "redirect_url": "https://localhost:9094/console/"}


def configured(console=True, **changed):
    admin = {"console": console, "sso": SSO | changed}
    return validate(BASE | {"auth": {"oidc": {"issuers": [ISSUER]}}, "admin": admin}, "test").admin.sso


def test_sso_client_is_public_unless_it_has_a_secret():
    assert configured().client_secret is None


@pytest.mark.parametrize(
    ("changed", "problem"),
    [
        ({"issuer": "https://b.example"}, "not among auth.oidc.issuers"),
        ({"redirect_url": "http://localhost:9094/console/"}, "must have the form"),
        ({"redirect_url": "https://localhost:9094/console/?next=x"}, "must have the form"),
        ({"redirect_url": "https://b.example/console/"}, "add b.example to admin.names"),
        ({"client_secret": "the secret"}, "must be a reference"),
        ({"scopes": ["a b"]}, "scopes"),
        ({"console": False}, "needs the console"),
    ],
)
def test_unusable_sso_settings_are_refused(changed, problem):
    with pytest.raises(ConfigError, match=problem):
        configured(**changed)
