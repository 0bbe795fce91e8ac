"""The provider `ldap` against Debian's slapd, without a broker."""

import socket

import pytest

from rivven.plugins import Identity, Refused, Unavailable
from rivven.testing.checks import check_password_provider
from tests.shipped.authority import Authority
from tests.shipped.pki import Pki, make_pki
from tests.shipped.slapd import (
    GROUPS,
    HIDDEN,
    LOCKED_FOR_GOOD,
    PEOPLE,
    SERVICE,
    SUFFIX,
    Slapd,
    account,
    dn_of,
    provider_with,
)

ANN = Identity("ann", ["analysts", "staff"])
PASSWORD = account("ann").password
TEMPLATE = {"user_base": None, "user_dn": dn_of("{name}")}
WITHOUT_ACCOUNT = TEMPLATE | {"bind_dn": None, "bind_password": None}
WAYS = pytest.mark.parametrize("way", [{}, TEMPLATE, WITHOUT_ACCOUNT], ids=["search", "template", "alone"])


@pytest.fixture(scope="module")
def slapd(tmp_path_factory):
    with Slapd(tmp_path_factory.mktemp("slapd")) as running:
        yield running


def log_in(slapd, name, **changes):
    return provider_with(slapd.settings(**changes)).check_password(name, account(name).password)


@WAYS
def test_every_spelling_of_a_name_logs_in_as_the_directorys_own(slapd, way):
    for url in (slapd.ldaps, slapd.starttls):
        provider = provider_with(slapd.settings(urls=[url], **way))
        for typed in ("ann", "ANN", " Ann ", "\uff41nn"):
            assert provider.check_password(typed, PASSWORD) == ANN
        assert isinstance(provider.check_password("ann", "wrong"), Refused)
        assert isinstance(provider.check_password("nobody", PASSWORD), Refused)
    assert bool(provider.lookup_problem) == (way is WITHOUT_ACCOUNT)


@WAYS
def test_ldap_provider_passes_the_checks_for_plug_ins(slapd, way):
    check_password_provider(provider_with(slapd.settings(**way)), "ann", PASSWORD, groups=ANN.groups)


@WAYS
def test_empty_password_never_binds(slapd, way):
    before = slapd.binds(dn_of("ann"))
    assert isinstance(provider_with(slapd.settings(**way)).check_password("ann", ""), Refused)
    assert log_in(slapd, "ann", **way) == ANN
    assert slapd.binds(dn_of("ann")) == before + 1
    for password in (" ", "\0", f"{PASSWORD}\0"):
        assert isinstance(provider_with(slapd.settings(**way)).check_password("ann", password), Refused)


def test_names_stay_text_in_filters_and_dns(slapd):
    odd = r"o'n*(e)\, +x"
    dn = rf"uid=o'n*(e)\\\, \+x,{PEOPLE}"
    slapd.add_user(odd, dn)
    slapd.add_group("odd", dn)
    slapd.add(f"ou=guests,{PEOPLE}", objectClass="organizationalUnit", ou="guests")
    slapd.add_user("guest", f"uid=guest,ou=guests,{PEOPLE}", userPassword=PASSWORD)
    for way in ({}, TEMPLATE, WITHOUT_ACCOUNT):
        assert log_in(slapd, odd, **way) == Identity(odd, ["odd"])
        provider = provider_with(slapd.settings(**way))
        for typed in ("an*", "*", "ann)(uid=ann", r"\61nn", "guest,ou=guests", "ann\0", " ", "#04"):
            assert isinstance(provider.check_password(typed, PASSWORD), Refused), typed


def test_groups_come_from_member_of_or_a_search_and_are_nested(slapd):
    assert log_in(slapd, "ann", groups_by="memberOf") == ANN
    assert log_in(slapd, "bob", groups_by="memberOf").groups == ["on-call", "operators"]
    assert log_in(slapd, "bob").groups == ["operators"]
    for way in ("search", "memberOf"):
        assert log_in(slapd, "ann", groups_by=way, nested_groups=False).groups == ["analysts"]
        assert isinstance(log_in(slapd, "ann", groups_by=way, group_base=f"ou=typo,{SUFFIX}"), Unavailable)
    assert log_in(slapd, "ann", group_base=None).groups == []
    slapd.add(f"cn=unix,{GROUPS}", objectClass="posixGroup", cn="unix", gidNumber="7", memberUid="ann")
    posix = provider_with(slapd.settings(member_attribute="memberUid"))
    assert posix.check_password("ANN", PASSWORD).groups == ["unix"]


def test_groups_that_cannot_all_be_found_allow_no_login(slapd, monkeypatch):
    monkeypatch.setattr("rivven.ldap.groups.VISITED_GROUPS_MAX", 1)
    assert isinstance(log_in(slapd, "ann"), Unavailable)


def test_withheld_groups_and_those_around_them_are_deny_only(slapd):
    slapd.add_user("hal")
    slapd.add_group("seen", dn_of("hal"))
    for name in ("unseen", "unseen-too"):
        slapd.add_group(name, dn_of("hal"), folder=HIDDEN)
    foreign = [slapd.set_foreign_group(name, dn_of("hal")) for name in ("abroad", "overseas")]
    slapd.add_group("around", f"cn=unseen,{HIDDEN}")
    slapd.add_group("around-that", f"cn=around,{GROUPS}")
    slapd.add_group("hosts", foreign[0])
    slapd.add_group("by-both", f"cn=unseen,{HIDDEN}", f"cn=seen,{GROUPS}")
    withheld = {"abroad", "overseas", "unseen", "unseen-too"}
    nested = log_in(slapd, "hal", groups_by="memberOf")
    assert nested.groups == ["by-both", "seen"]
    assert set(nested.deny_only_groups) == withheld | {"around", "around-that", "hosts"}
    flat = log_in(slapd, "hal", groups_by="memberOf", nested_groups=False)
    assert (flat.groups, set(flat.deny_only_groups)) == (["seen"], withheld)
    assert provider_with(slapd.settings(groups_by="memberOf")).look_up("hal") == nested


@pytest.mark.parametrize("failure", ["BUSY", "UNAVAILABLE", "OTHER", "TIMELIMIT_EXCEEDED", "SERVER_DOWN"])
def test_server_that_fails_at_a_group_is_an_outage(slapd, monkeypatch, failure):
    import ldap

    from rivven.ldap.connection import Connection

    search = Connection._search

    def fail_at_the_group(self, base, *arguments, **options):
        if base == f"cn=analysts,{GROUPS}":
            raise getattr(ldap, failure)({"desc": failure})
        return search(self, base, *arguments, **options)

    monkeypatch.setattr(Connection, "_search", fail_at_the_group)
    assert isinstance(log_in(slapd, "ann", groups_by="memberOf"), Unavailable)


def test_groups_of_one_folder_are_read_together(slapd):
    slapd.add_user("busy")
    for number in range(15):
        slapd.add_group(f"team ({number})", dn_of("busy"))
    before = slapd.searches()
    assert len(log_in(slapd, "busy", groups_by="memberOf").groups) == 15
    assert slapd.searches() - before == 3


def test_only_a_refused_bind_counts_as_a_tried_password(slapd):
    slapd.add_user("resting")
    slapd.disable("resting")
    provider = provider_with(slapd.settings())
    tried = [
        provider.check_password(name, "wrong").password_was_tried for name in ("ann", "resting", "nobody")
    ]
    assert tried == [True, False, False]


def test_groups_that_the_server_cuts_short_allow_no_login(slapd):
    slapd.add_user("joiner")
    for number in range(21):
        slapd.add_group(f"club-{number}", dn_of("joiner"))
    assert "Size limit" in log_in(slapd, "joiner").reason
    assert len(log_in(slapd, "joiner", groups_by="memberOf").groups) == 21


def test_no_entry_logs_in_under_the_name_of_another(slapd):
    slapd.add_user("cy", uid=["cy", "cyrus"])
    provider = provider_with(slapd.settings())
    assert provider.check_password("cyrus", account("cy").password) == Identity("cy", [])
    slapd.add_user("twin", f"cn=twin,{PEOPLE}", uid="cy")
    for typed, owner in (("cy", "cy"), ("cy", "twin"), ("cyrus", "cy")):
        assert isinstance(provider.check_password(typed, account(owner).password), Refused)
    assert isinstance(provider.look_up("cy"), Unavailable)


def test_name_with_a_language_tag_does_not_lead_to_the_name_of_another(slapd):
    slapd.add_user("dee")
    slapd.add_user("double", f"cn=double,{PEOPLE}", **{"uid": "dee", "uid;lang-en": "double"})
    assert isinstance(log_in(slapd, "double"), Refused)


def test_name_whose_entries_are_all_disabled_is_refused_by_a_lookup(slapd):
    provider = provider_with(slapd.settings())
    slapd.add_user("eve")
    slapd.add_user("eve", f"cn=eve,{PEOPLE}", pwdAccountLockedTime=LOCKED_FOR_GOOD)
    assert isinstance(provider.look_up("eve"), Unavailable)
    slapd.disable("eve")
    assert isinstance(provider.look_up("eve"), Refused)


def test_lookup_refuses_an_account_that_the_password_policy_has_ended(slapd):
    provider = provider_with(slapd.settings())
    slapd.add_user("intern", pwdEndTime="29990101000000Z")
    assert provider.look_up("intern") == Identity("intern", [])
    slapd.replace(dn_of("intern"), pwdEndTime="20200101000000Z")
    assert isinstance(provider.look_up("intern"), Refused)


@pytest.mark.parametrize("change", ["disable", "delete", "move_away"])
def test_lookup_refuses_whoever_is_disabled_deleted_or_moved(slapd, change):
    slapd.add_user(change)
    providers = [provider_with(slapd.settings(**way)) for way in ({}, TEMPLATE)]
    assert [each.look_up(change) for each in providers] == [Identity(change, [])] * 2
    getattr(slapd, change)(change)
    for provider in providers:
        assert isinstance(provider.look_up(change), Refused)
        assert isinstance(provider.check_password(change, account(change).password), Refused)


@WAYS
def test_user_filter_decides_who_may_log_in(slapd, way):
    only = f"(memberOf=cn=analysts,{GROUPS})"
    assert log_in(slapd, "ann", user_filter=only, **way) == ANN
    assert isinstance(log_in(slapd, "bob", user_filter=only, **way), Refused)


def test_fault_of_the_set_up_is_not_taken_for_a_removed_user(slapd, tmp_path):
    hidden, empty = f"ou=hidden,{SUFFIX}", f"ou=empty,{SUFFIX}"
    slapd.add_user("unseen", f"uid=unseen,{hidden}")
    (tmp_path / "old").write_text("an earlier password")
    for fault in (
        {"user_base": hidden},
        {"user_base": f"ou=typo,{SUFFIX}"},
        TEMPLATE | {"user_dn": f"uid={{name}},ou=typo,{SUFFIX}"},
        {"bind_password": f"file:{tmp_path}/old"},
    ):
        assert isinstance(provider_with(slapd.settings(**fault)).look_up("unseen"), Unavailable), fault
    slapd.add(empty, objectClass="organizationalUnit", ou="empty")
    assert isinstance(provider_with(slapd.settings(user_base=empty)).look_up("last"), Refused)


@pytest.mark.parametrize("way", [{}, TEMPLATE], ids=["search", "template"])
def test_filter_that_the_server_cannot_judge_is_not_taken_for_a_removed_user(slapd, way):
    def look_up(user_filter):
        return provider_with(slapd.settings(user_filter=user_filter, **way)).look_up("ann")

    assert isinstance(look_up("(!(employeeType=former))"), Unavailable), "the attribute is hidden"
    assert isinstance(look_up("(objectClass=mistyped)"), Unavailable)
    assert isinstance(look_up("(title=nobody has it)"), Refused), "the last user may leave"


def test_account_that_sees_only_itself_proves_no_removal(slapd):
    private = f"ou=private,{SUFFIX}"
    slapd.add(private, objectClass="organizationalUnit", ou="private")
    slapd.add_user("reader", f"uid=reader,{private}", userPassword=SERVICE.password)
    slapd.add_user("kit", f"uid=kit,{private}")
    provider = provider_with(slapd.settings(user_base=private, bind_dn=f"UID=Reader, {private}"))
    assert "sees no user" in provider.look_up("kit").reason
    assert isinstance(provider.look_up("kit"), Unavailable)


def test_replica_that_lacks_a_user_proves_no_removal_while_the_next_has_it(slapd, tmp_path):
    for name in ("recent", "dismissed"):
        slapd.add_user(name)
    with Slapd(tmp_path, slapd.pki) as replica:
        replica.add_user("dismissed", pwdAccountLockedTime=LOCKED_FOR_GOOD)
        provider = provider_with(slapd.settings(urls=[replica.ldaps, slapd.ldaps]))
        answer = provider.look_up("recent")
        assert isinstance(answer, Unavailable) and "disagree" in answer.reason
        assert isinstance(provider.look_up("dismissed"), Refused), "one server's mark is enough"
        slapd.delete("recent")
        assert isinstance(provider.look_up("recent"), Refused)
    provider = provider_with(slapd.settings(urls=[slapd.ldaps, replica.ldaps]))
    assert isinstance(provider.look_up("recent"), Refused), "a dead server holds back no removal"


def test_referrals_are_not_followed(slapd):
    with socket.create_server(("127.0.0.1", 0)) as elsewhere:
        target = f"ldap://127.0.0.1:{elsewhere.getsockname()[1]}/{PEOPLE}"
        abroad = f"ou=abroad,{PEOPLE}"
        slapd.add(abroad, objectClass=["referral", "extensibleObject"], ou="abroad", ref=target)
        assert log_in(slapd, "ann") == ANN
        assert "referrals are not followed" in log_in(slapd, "ann", user_base=abroad).reason
        elsewhere.setblocking(False)
        with pytest.raises(BlockingIOError):
            elsewhere.accept()


@pytest.fixture
def careless_machine():
    """Has the effect of `TLS_REQCERT never` in ldap.conf."""
    import ldap

    before = ldap.get_option(ldap.OPT_X_TLS_REQUIRE_CERT)
    ldap.set_option(ldap.OPT_X_TLS_REQUIRE_CERT, ldap.OPT_X_TLS_NEVER)
    yield
    ldap.set_option(ldap.OPT_X_TLS_REQUIRE_CERT, before)


def test_untrusted_or_misnamed_server_gets_no_password(slapd, careless_machine, tmp_path):
    authority = Authority()
    (tmp_path / "ca.pem").write_bytes(authority.pem)
    misnamed = authority.issue("other.example.com", dns=["other.example.com"], addresses=[])
    with Slapd(tmp_path / "misnamed", Pki(tmp_path / "ca.pem", *misnamed.write(tmp_path, "other"))) as other:
        foreign = str(make_pki(tmp_path / "foreign").ca)
        for server, ca in ((slapd, foreign), (slapd, None), (other, str(other.pki.ca))):
            before = server.binds()
            answer = log_in(server, "ann", urls=[server.ldaps, server.starttls], ca_path=ca)
            assert isinstance(answer, Unavailable) and "certificate" in answer.reason
            assert server.binds() == before


def test_next_server_is_asked_after_an_outage_but_not_after_a_refusal(slapd, tmp_path):
    with Slapd(tmp_path, slapd.pki) as first:
        provider = provider_with(slapd.settings(urls=[first.ldaps, slapd.ldaps]))
        before = slapd.binds()
        assert isinstance(provider.check_password("ann", "wrong"), Refused)
        assert slapd.binds() == before
        first.stop()
        assert provider.check_password("ann", PASSWORD) == ANN
        first.start()
        before = first.binds(SERVICE.user)
        assert provider.look_up("ann") == ANN
        assert first.binds(SERVICE.user) == before, "the server that answered last is asked first"


def test_hung_server_frees_the_thread(slapd):
    provider = provider_with(slapd.settings(urls=[slapd.ldaps, slapd.starttls], server_timeout_secs=0.1))
    with slapd.hung():
        assert isinstance(provider.check_password("ann", PASSWORD), Unavailable)
