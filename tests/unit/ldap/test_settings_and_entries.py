"""The decisions of the provider `ldap` that need no server."""

import ast

import pytest

from tests.architecture.source import ROOT

pytest.importorskip("ldap", reason="python-ldap is not installed")

from rivven.ldap.entries import Entry, NoAnswer, first_value, is_below, is_same_dn, own_name, why_disabled
from rivven.ldap.provider import LdapProvider
from rivven.ldap.settings import LdapSettings

SEARCH = {
    "urls": ["ldaps://ldap.example.com"],
    "bind_dn": "cn=r",
    "bind_password": "env:P",
    "user_base": "o=x",
}
TEMPLATE = {"urls": ["ldap://[::1]:389"], "user_dn": "cn={name}, ou=people,o=x"}
NOW = 1_800_000_000
TICKS = (NOW + 11_644_473_600) * 10**7


def entry(dn="uid=ann,o=x", **attributes):
    return Entry(
        dn, {name: [each.encode() for each in str(text).split()] for name, text in attributes.items()}
    )


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        (SEARCH | {"urls": []}, "urls"),
        (SEARCH | {"urls": ["ldapi://%2Frun%2Fslapd"]}, "urls"),
        (SEARCH | {"urls": ["ldaps://one.example.com ldap://two.example.com"]}, "urls"),
        (SEARCH | {"user_base": "people"}, "user_base"),
        (SEARCH | {"user_dn": "uid={name},o=x"}, "either"),
        (SEARCH | {"bind_password": None}, "bind_password"),
        (SEARCH | {"bind_dn": None, "bind_password": None}, "needs bind_dn"),
        (SEARCH | {"name_attribute": "uid=*)(cn"}, "name_attribute"),
        (SEARCH | {"user_filter": "(uid={name})"}, "user_filter"),
        (SEARCH | {"user_filter": "objectClass=person"}, "user_filter"),
        (SEARCH | {"user_filter": "(&(a=b)(c=d)"}, "user_filter"),
        (SEARCH | {"groups_by": "memberOf"}, "needs group_base"),
        (SEARCH | {"group_base": "o=x", "groups_by": "memberOf", "member_attribute": "member"}, "no effect"),
        (SEARCH | {"group_base": "o=x", "member_attribute": "memberUid", "nested_groups": True}, "nested"),
        (TEMPLATE | {"user_dn": "{name}@example.com"}, "user_dn"),
        (TEMPLATE | {"name_attribute": "uid"}, "no effect"),
    ],
)
def test_ldap_settings_that_cannot_work_are_refused(settings, named):
    with pytest.raises(ValueError, match=named):
        LdapSettings.model_validate(settings)


def test_ldap_user_filter_may_be_nested_and_use_matching_rules():
    text = r"(&(objectCategory=person)(!(cn=a\28b*))(memberOf:1.2.840.113556.1.4.1941:=cn=k f,o=x))"
    assert LdapSettings.model_validate(SEARCH | {"user_filter": text}).user_filter == text


def test_ldap_template_names_the_attribute_and_the_folder_of_users():
    settings = LdapSettings.model_validate(TEMPLATE)
    assert (settings.user_attribute, settings.user_folder) == ("cn", "ou=people,o=x")


def test_ldap_authority_that_cannot_be_read_refuses_the_start(tmp_path):
    (tmp_path / "empty.pem").touch()
    for name in ("empty.pem", "missing.pem"):
        with pytest.raises(ValueError, match=f"ca_path: .*{name}"):
            LdapProvider(LdapSettings.model_validate(SEARCH | {"ca_path": str(tmp_path / name)}))


@pytest.mark.parametrize(
    ("attribute", "enabled", "disabled"),
    [
        ("userAccountControl", "512", "514"),
        ("pwdAccountLockedTime", "20270101000000Z", "000001010000Z"),
        ("pwdAccountLockedTime", "20270101000000Z", "00000101000000Z"),
        ("pwdEndTime", "20270115080001Z 2027011509Z 202701150701-0100", "20270115080000Z"),
        ("pwdEndTime", "99991231235959.5Z", "202701150859+01"),
        ("nsAccountLock", "false", "TRUE"),
        ("accountExpires", f"0 {TICKS + 10**7} {2**63 - 1}", TICKS - 10**7),
        ("shadowExpire", f"-1 0 {NOW // 86_400 + 1}", NOW // 86_400),
    ],
)
def test_each_kind_of_directory_can_disable_an_account(attribute, enabled, disabled):
    assert why_disabled(entry(**{attribute: enabled}), NOW) == ""
    assert attribute in why_disabled(entry(**{attribute.upper(): disabled}), NOW)


def test_hidden_state_or_partial_attribute_of_active_directory_is_no_answer():
    with pytest.raises(NoAnswer, match="userAccountControl"):
        why_disabled(entry(objectCategory="cn=Person"), NOW)
    with pytest.raises(NoAnswer, match="memberOf"):
        entry(**{"memberOf;range=0-1499": "cn=a"}).values("memberOf")


def test_entry_with_several_names_has_the_one_in_its_dn():
    assert own_name(entry(uid="annie Ann"), "uid") == "Ann"
    assert own_name(entry("cn=Ann Lee,o=x", uid="annie ann"), "uid") is None


def test_entry_keeps_its_first_id_when_the_server_adds_another_kind():
    [old] = Entry("uid=ann", {"nsUniqueId": [b"1"]}).unique_ids
    assert old in Entry("uid=ann", {"nsUniqueId": [b"1"], "entryUUID": [b"2"]}).unique_ids


def test_dns_are_compared_by_their_parts():
    assert is_below("CN=a, OU=Groups,O=X", "ou=groups,o=x")
    assert not is_below(r"cn=a\,ou=groups,o=x", "ou=groups,o=x")
    assert is_same_dn("cn=r,o=x", "CN=R, O=X") and not is_same_dn("cn=r,o=x", "r@example.com")
    assert first_value(r"cn=Sales\2C K\C3\B6ln,o=x") == "Sales, Köln"


def test_ldap_provider_imports_only_the_public_interface():
    nodes = [node for path in ROOT.glob("rivven/ldap/*.py") for node in ast.walk(ast.parse(path.read_text()))]
    imported = {node.module for node in nodes if isinstance(node, ast.ImportFrom)}
    imported |= {each.name for node in nodes if isinstance(node, ast.Import) for each in node.names}
    ours = {name for name in imported if name.startswith("rivven") and not name.startswith("rivven.ldap.")}
    assert ours == {"rivven.plugins"}


@pytest.mark.parametrize(
    ("change", "differing"),
    [
        ({"urls": ["ldaps://other.example.com"], "bind_dn": "cn=other", "bind_password": "env:Q"}, []),
        ({"group_base": "OU=Groups, O=X", "name_attribute": "UID", "nested_groups": True}, []),
        ({"group_base": None}, ["group_base"]),
        ({"user_base": "o=y", "name_attribute": "mail"}, ["name_attribute", "user_base"]),
        ({"user_filter": "(objectClass=person)", "nested_groups": False}, ["nested_groups", "user_filter"]),
        ({"groups_by": "memberOf"}, ["groups_by"]),
        ({"member_attribute": "uniqueMember"}, ["member_attribute"]),
    ],
)
def test_nodes_share_what_decides_names_and_groups_in_any_spelling(change, differing):
    usual = SEARCH | {"group_base": "ou=groups,o=x"}
    one, other = (LdapSettings.model_validate(each).shared() for each in (usual, usual | change))
    assert sorted(key for key in one.keys() & other.keys() if one[key] != other[key]) == differing


def test_every_setting_is_shared_or_a_nodes_own():
    own = {"urls", "ca_path", "server_timeout_secs", "bind_password"}
    shared = LdapSettings.model_validate(SEARCH | {"group_base": "o=x"}).shared()
    assert shared.keys() | own == LdapSettings.model_fields.keys()
    assert LdapSettings.model_validate(TEMPLATE).shared()["bind_dn"] != shared["bind_dn"]
