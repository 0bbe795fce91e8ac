"""What a profile names as its tenant or namespace, and what its HTTP requests say of that."""

import pytest

from rivven_client.admin.http import AdminApi
from rivven_client.admin.rbac import realm_of_object
from rivven_client.known_realms import KnownRealms
from rivven_client.profile import Profile, ProfileError

KAFKA = {"bootstrap.servers": "broker.invalid:9092", "security.protocol": "SASL_SSL"}
URL = "https://broker.invalid:9094"


def by_password(user, admin_token="", password="secret"):
    return Profile("p", KAFKA | {"sasl.username": user, "sasl.password": password}, URL, admin_token)


def by_jwt(extensions="", admin_token=""):
    settings = KAFKA | {"sasl.mechanism": "OAUTHBEARER", "sasl.oauthbearer.extensions": extensions}
    return Profile("p", settings, URL, admin_token, jwt_source=lambda: ("jwt", 1.0))


@pytest.mark.parametrize(
    ("profile", "named", "in_paths", "claim"),
    [
        (by_password("alice"), "", "", "same-login"),
        (by_password("alice@acme/dev"), "acme/dev", "", "same-login"),
        (by_password("alice@acme/dev").in_realm("acme", None), "acme", "acme", "same-login"),
        (by_password("svc@prod", password="rvn_token"), "", "", "same-login"),
        (by_password("alice@acme/dev", "rvn_other"), "acme/dev", "", "acme/dev"),
        (by_password("alice@acme", "rvn_other"), "acme", "", "unknown"),
        (by_password("token", "rvn_other", "rvn_token"), "", "", "unknown"),
        (by_jwt(), "", "", "same-login"),
        (by_jwt("a=b, namespace=acme/dev"), "acme/dev", "acme/dev", "acme/dev"),
        (by_jwt("namespace=acme/dev", "rvn_other"), "acme/dev", "", "acme/dev"),
        (by_jwt("namespace=acme/dev").in_realm(None, "prod"), "acme/prod", "acme/prod", "acme/prod"),
        (by_jwt("namespace=acme/dev").in_realm("acme", None), "acme", "acme", "acme/default"),
    ],
)
def test_login_and_options_decide_the_paths_and_the_claim_of_requests(profile, named, in_paths, claim):
    assert profile.named_realm == named
    assert AdminApi(profile).realm == in_paths
    assert KnownRealms().claim(profile, sends_login=True) == claim


def test_jwt_for_a_whole_tenant_logs_in_to_its_default_namespace_and_keeps_other_extensions():
    callback = by_jwt("a=b,namespace=acme/dev").in_realm("acme", None).librdkafka()["oauth_cb"]
    assert callback("") == ("jwt", 1.0, "", {"a": "b", "namespace": "acme/default"})


def test_jwt_cannot_be_moved_out_of_the_tenant_that_its_extension_names():
    with pytest.raises(ProfileError, match="acme, zeta"):
        by_jwt("namespace=acme/dev").in_realm("zeta", None)


def test_admin_api_without_tls_is_compared_with_the_namespace_of_the_kafka_login():
    assert KnownRealms().claim(by_password("alice@acme/dev"), sends_login=False) == "acme/dev"


@pytest.mark.parametrize(
    ("object_", "realm"),
    [
        ("stream:acme/prod/orders-*", "acme/prod"),
        ("namespace:acme/prod", "acme/prod"),
        ("namespace:acme/*", "acme"),
        ("tenant:acme", "acme"),
        ("tenant:*", ""),
    ],
)
def test_policy_lies_in_the_realm_of_its_object(object_, realm):
    assert realm_of_object(object_) == realm
