"""A name that matches nothing is reported with what was meant, and a correct name is not."""

from dataclasses import replace

import pytest

from rivven_shared.names.principals import PRINCIPAL_TYPES, denial_key, split_principal
from rivven_shared.names.unknown_names import KnownNames

TILL = "CN=till,OU=Shops,O=Acme"
LOCAL = KnownNames(
    users=["mallory", "user:odd"],
    groups=["interns"],
    roles=["consumer"],
    topics=["wages", "Mixed", "mixed"],
    complete=PRINCIPAL_TYPES,
)
SSO = replace(
    LOCAL, user_prefixes=["sso:"], group_prefixes=["sso:"], granted=["User:sso:kim", "Group:sso:ops"]
)
ANYBODY = replace(LOCAL, user_prefixes=[""], group_prefixes=[""])
MTLS = replace(LOCAL, subject_prefixes=[""], granted=[f"User:{TILL}"])


@pytest.mark.parametrize(
    ("known", "principal", "likely"),
    [
        (LOCAL, "user:Mallory", "mallory"),
        (LOCAL, "user:malory", "mallory"),
        (LOCAL, "user:User:mallory", "mallory"),
        (LOCAL, "user:nobody", ""),
        (LOCAL, "user:group:interns", ""),
        (LOCAL, "group:INTERNS", "interns"),
        (LOCAL, "role:consumers", "consumer"),
        (replace(LOCAL, granted=["User:Mallory"]), "user:Mallory", "mallory"),
        (ANYBODY, "user:guest-*", ""),
        (ANYBODY, "user:*.guests", ""),
        (ANYBODY, "user:MALLORY", "mallory"),
        (SSO, "user:kim", "sso:kim"),
        (SSO, "user:sso:Kim", "sso:kim"),
        (SSO, "user:sso:sso:lee", "sso:lee"),
        (SSO, "user:SSO:lee", "sso:lee"),
        (SSO, "group:ops", "sso:ops"),
        (SSO, "group:sales", ""),
        (MTLS, "user:till", TILL),
        (MTLS, "user:O=Acme,OU=Shops,CN=till", TILL),
        (MTLS, "user:cn=other,o=Acme", "CN=other,O=Acme"),
        (KnownNames(), "user:CN=till, OU=Shops, O=Acme", TILL),
    ],
)
def test_principal_that_nobody_has_is_reported_with_the_likely_name(known, principal, likely):
    assert known.principal(*split_principal(principal)).likely == likely


@pytest.mark.parametrize(
    ("known", "principals"),
    [
        (LOCAL, ["user:mallory", "user:user:odd", "user:ANONYMOUS", "group:still-empty", "role:consumer"]),
        (SSO, ["user:sso:lee", "user:sso:mallory", "group:sso:sales", "group:interns"]),
        (ANYBODY, ["user:mallory2", "user:*.acme.example", "user:CN=a, O=b", "group:CN=a, DC=b"]),
        (MTLS, ["user:CN=till2,OU=Shops,O=Acme", "user:CN=*.acme.example", r"user:CN=a,O=We\, Inc."]),
        (KnownNames(), ["user:kim", "role:anything", "group:Domain Users"]),
    ],
)
def test_principal_that_somebody_may_have_is_neither_reported_nor_changed(known, principals):
    for principal in principals:
        assert known.principal(*split_principal(principal)) is None
        assert known.respelled(principal) == principal


def test_subject_from_a_tool_is_respelled_only_if_nobody_can_be_called_so():
    for name in ("CN=till, OU=Shops, O=Acme", "O = Acme, OU = Shops, CN = till", "/O=Acme/OU=Shops/CN=till"):
        assert MTLS.respelled(f"User:{name}") == f"User:{TILL}"
        for known in (LOCAL, KnownNames(), replace(MTLS, users=[name]), replace(MTLS, user_prefixes=[""])):
            assert known.respelled(f"User:{name}") == f"User:{name}"
    assert MTLS.respelled("User:CN=TILL, OU=Shops, O=Acme") == "User:CN=TILL,OU=Shops,O=Acme"


def test_quota_is_reported_only_if_its_entity_matches_nothing():
    wrong = {"user": ["*", "Mallory"], "topic": ["wa*", "Wages", "a,b"], "client-id": ["a-*"], "ip": ["0::1"]}
    right = {"user": [None, "mallory"], "topic": ["later", "Mixed"], "client-id": ["a b"], "ip": ["::1"]}
    for kind in wrong:
        assert all(LOCAL.quota_warnings({kind: name}) for name in wrong[kind])
        assert not any(LOCAL.quota_warnings({kind: name}) for name in right[kind])


@pytest.mark.parametrize("prefix", ["", "x509:", "tls-", "tls/", "x509"])
def test_denial_key_is_equal_only_for_the_spellings_of_one_subject(prefix):
    same = [
        TILL,
        "Owner: CN=till, OU=Shops, O=Acme",
        "O = Acme, OU = Shops, CN = till",
        "/O=Acme/OU=Shops/CN=till",
    ]
    others = [TILL, TILL.upper(), "CN=till,O=Acme", "OU=Shops,CN=till,O=Acme", f"idp:{TILL}", "till", "a=b"]
    assert len({denial_key(f"User:{prefix}{name}") for name in same}) == 1
    assert len({denial_key(f"User:{prefix}{name}") for name in others}) == len(others)


def test_denial_of_a_subject_is_reported_only_where_it_may_not_hold():
    keytool = "CN=till, OU=Shops, O=Acme"
    assert MTLS.denied("User", keytool) is None
    assert MTLS.denied("User", keytool.upper()).likely == TILL
    for known in (LOCAL, KnownNames(), replace(MTLS, subject_prefixes=["x509:"])):
        assert known.denied("User", keytool)
    assert replace(ANYBODY, subject_prefixes=[""]).denied("User", keytool)
    by_common_name = replace(ANYBODY, granted=["User:till"])
    for known in (by_common_name, replace(by_common_name, subject_prefixes=[""])):
        assert [known.denied("User", name).likely for name in (TILL, keytool)] == ["till", "till"]
