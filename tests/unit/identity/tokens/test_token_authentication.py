"""What a token proves, to whom, from where and how long; and that all refusals are one to the peer."""

from __future__ import annotations

import os
from dataclasses import replace

import pytest

from rivven.cluster.metadata.token_records import OwnerGroups, TokenOrigin
from rivven.identity.authenticator import TRANSFORM, Authenticated, Credential, Rejected
from rivven.identity.tokens.token_authentication import TokenAuthentication, canonical_range, in_ranges
from rivven.identity.tokens.token_format import NewToken, TokenHashKey, new_token
from rivven.protocol.scram import ScramMechanism
from rivven.rights.authorizer import Subject
from rivven.types import Consent, Principal
from tests.unit.identity.token_store import KEY, NOW, Store, User, stored

SHA_256 = ScramMechanism.SCRAM_SHA_256


@pytest.fixture
def store() -> Store:
    return Store()


def test_api_token_authenticates_as_its_owner(store: Store) -> None:
    new = store.make(scope=("topic:orders:produce",))
    assert store.accepted(new.text) == Authenticated(
        Principal("User", "alice"),
        expires_at_ms=NOW + 1000,
        groups=("staff",),
        credential=Credential("token", new.token_id, 1),
        scope=("topic:orders:produce",),
    )
    assert store.uses == [(new.token_id, NOW, "10.1.2.3")]
    assert store.authentication.tenant == "", "failures go to the root's audit trail"


def test_token_follows_its_owner_and_not_its_creator(store: Store) -> None:
    store.users["admin"] = User(groups=("admins",))
    new = store.make(creator=Principal("User", "admin"))
    found = store.accepted(new.text)
    assert (found.principal, found.groups) == (Principal("User", "alice"), ("staff",))
    store.users["admin"].enabled = False
    store.accepted(new.text)
    store.users["admin"].enabled, store.users["alice"].enabled = True, False
    assert store.refused(new.text).endswith("its owner was disabled")


def test_token_of_another_type_of_principal_is_apart_from_the_user_of_that_name(store: Store) -> None:
    store.users["alice"].enabled = False
    service = Principal("Service", "alice")
    new = store.make(owner=service, local_owner=False, owner_groups=OwnerGroups(("bots",), ("bots",), NOW))
    found = store.accepted(new.text)
    assert (found.principal, found.groups, found.owner_groups) == (service, (), (("bots",),))


def test_token_logs_in_to_its_namespace_with_the_consent_given_there(store: Store) -> None:
    consent, asked = Consent("west", "eu-west-1", ("orders",)), []
    store.authentication.realm_of = lambda token: f"acme/{token.namespace}"
    store.authentication.consents = lambda *question: asked.append(question)
    new = store.make(namespace="prod", consent=consent)
    found = store.accepted(new.text)
    assert found.principal == Principal("User", "alice", "acme/prod")
    assert found.credential == Credential("token", new.token_id, 1, consent=consent)
    assert asked == [("prod", consent)]
    store.change(new, origin=TokenOrigin("jwt"))
    assert "made with a jwt" in store.refused(new.text), "a valid consent does not excuse the origin"


@pytest.mark.parametrize(("kind", "transform"), [(TRANSFORM, "enrich"), ("jwt", "")])
def test_only_a_token_made_for_a_transform_acts_as_its_runner(
    store: Store, kind: str, transform: str
) -> None:
    store.authentication.origins[kind] = lambda _origin: None
    new = store.make(origin=TokenOrigin(kind, "enrich"))
    assert store.accepted(new.text).credential.transform == transform


def test_token_may_be_used_from_each_of_its_ranges(store: Store) -> None:
    new = store.make(allowed_cidrs=("10.0.0.0/8", "2001:db8::/32", "192.168.0.0/16"))
    for host in ("10.1.2.3", "2001:db8::1", "192.168.0.1"):
        store.accepted(new.text, host=host)
    store.refused(new.text, host="11.0.0.1")


def test_token_of_an_external_owner_gets_no_local_groups(store: Store) -> None:
    new = store.make(owner=Principal("User", "idp-bob"), local_owner=False)
    assert store.accepted(new.text).groups == ()


def test_refused_token_has_a_precise_reason_for_the_operator_and_counts_as_no_use(store: Store) -> None:
    new = store.make()
    other = new_token(os.urandom)
    assert store.refused("password").startswith("malformed API token: an API token must begin with rvn_")
    assert "checksum" in store.refused(new.text[:-1] + ("a" if new.text[-1] != "a" else "b"))
    assert store.refused(other.text) == f"unknown API token {other.token_id}"
    forged = NewToken(new.token_id, other.secret).text
    assert store.refused(forged) == f"wrong secret of API token {new.token_id}"
    what = f"API token {new.token_id} of User:alice"
    assert store.refused(new.text, now_ms=NOW + 1000) == f"{what} is expired"
    store.change(new, allowed_cidrs=("10.0.0.0/8",))
    assert store.refused(new.text, host="192.168.0.1") == f"{what} is not allowed from 192.168.0.1"
    store.users["alice"].enabled = False
    assert store.refused(new.text) == f"{what}: its owner was disabled"
    del store.users["alice"]
    assert store.refused(new.text) == f"{what}: its owner was deleted"
    store.change(new, revoked_at_ms=NOW)
    assert store.refused(new.text) == f"{what} is revoked"
    assert store.uses == []


def test_login_with_a_wrong_secret_reveals_nothing_about_the_token(store: Store) -> None:
    """State and address are judged after the secret: else a stranger could probe them by the log's reader."""
    new = store.make(revoked_at_ms=NOW)
    forged = NewToken(new.token_id, b"f" * 32).text
    assert store.refused(forged).startswith("wrong secret")


def test_whole_hash_of_a_token_secret_must_match(store: Store) -> None:
    new = store.make()
    right = stored(new.secret)
    for digest in right.digest[:16] + bytes(16), bytes(16) + right.digest[16:], right.digest[:16], b"":
        store.change(new, secret=replace(right, digest=digest))
        assert store.refused(new.text).startswith("wrong secret")


def test_token_hashed_with_another_key_is_distinguished_from_a_wrong_secret(store: Store) -> None:
    new = store.make(key=TokenHashKey(b"o" * 32))
    assert "token-hash.key" in store.refused(new.text)


def test_token_hashed_with_an_older_key_works_while_that_key_is_kept(store: Store) -> None:
    new = store.make()
    unknown = store.authentication.decoy_verifier("unknownid", ScramMechanism.SCRAM_SHA_256)
    store.keys.replace(b"n" * 32 + b"k" * 32)
    assert isinstance(store.authentication.verify(new.text, host="10.0.0.1", now_ms=NOW), Authenticated)
    assert store.authentication.decoy_verifier("unknownid", ScramMechanism.SCRAM_SHA_256) == unknown
    forged = NewToken(new.token_id, b"f" * 32).text
    assert store.refused(forged).startswith("wrong secret")
    store.keys.replace(b"n" * 32)
    assert "token-hash.key" in store.refused(new.text)


def test_token_refusal_never_quotes_the_secret(store: Store) -> None:
    new = store.make(expires_at_ms=NOW)
    for text in (new.text, new.text[:-1], new.text + "x"):
        assert new.text[20:60] not in store.refused(text)


def test_old_token_secret_stops_working_when_the_rotation_overlap_ends(store: Store) -> None:
    new = store.make()
    later = new_token(os.urandom)
    secret = store.tokens[new.token_id].secret
    store.change(new, secret=stored(later.secret), version=2, previous=secret, previous_until_ms=NOW + 500)
    old = store.accepted(new.text)
    assert (old.credential.version, old.expires_at_ms) == (1, NOW + 500)
    fresh = store.accepted(NewToken(new.token_id, later.secret).text)
    assert (fresh.credential.version, fresh.expires_at_ms) == (2, NOW + 1000)
    assert store.refused(new.text, now_ms=NOW + 500).startswith("wrong secret")
    store.accepted(new.text, now_ms=NOW + 499)
    store.change(new, previous_until_ms=NOW + 2000)
    assert store.accepted(new.text, now_ms=NOW + 999).expires_at_ms == NOW + 1000


def test_both_secrets_of_a_rotated_token_work_if_they_were_hashed_with_different_keys(store: Store) -> None:
    new, later = store.make(), b"l" * 32
    store.keys.replace(b"n" * 32 + b"k" * 32)
    previous, secret = store.tokens[new.token_id].secret, stored(later, TokenHashKey(b"n" * 32))
    store.change(new, secret=secret, version=5, previous=previous, previous_until_ms=NOW + 500)
    assert store.accepted(new.text).credential.version == 4
    assert store.accepted(NewToken(new.token_id, later).text).credential.version == 5
    assert list(store.authentication.digests(later)) == [secret.digest, KEY.digest(later)]


# -- SCRAM with tokenauth=true -------------------------------------------------------------------------------


def test_scram_offers_the_verifiers_of_a_valid_token_only(store: Store) -> None:
    new = store.make()
    verifiers = store.authentication.scram_verifiers(new.token_id, SHA_256, NOW)
    assert verifiers == [store.tokens[new.token_id].secret.verifier(SHA_256)]
    assert store.authentication.scram_verifiers(new.token_id, SHA_256, NOW + 1000) == []
    assert store.authentication.scram_verifiers("no-such", SHA_256, NOW) == []
    store.change(new, secret=replace(stored(new.secret), verifiers=tuple(verifiers)))
    assert store.authentication.scram_verifiers(new.token_id, ScramMechanism.SCRAM_SHA_512, NOW) == []


def test_unknown_token_id_looks_like_a_known_one_to_the_client(store: Store) -> None:
    new = store.make()
    (known,) = store.authentication.scram_verifiers(new.token_id, SHA_256, NOW)
    decoy = store.authentication.decoy_verifier("abcdefghijkl2345", SHA_256)
    assert decoy == store.authentication.decoy_verifier("abcdefghijkl2345", SHA_256)
    assert decoy != store.authentication.decoy_verifier("abcdefghijkl2346", SHA_256)
    assert (decoy.iterations, len(decoy.salt)) == (known.iterations, len(known.salt))


def test_token_is_checked_again_at_the_end_of_a_scram_login(store: Store) -> None:
    new = store.make(allowed_cidrs=("10.0.0.0/8",))
    (verifier,) = store.authentication.scram_verifiers(new.token_id, SHA_256, NOW)

    def proved(host: str = "10.0.0.1") -> Authenticated | Rejected:
        return store.authentication.finish_scram_login(new.token_id, verifier, host=host, now_ms=NOW)

    assert isinstance(proved(), Authenticated)
    assert isinstance(proved("11.0.0.1"), Rejected)
    store.change(new, secret=stored(b"n" * 32), version=2)
    rotated = proved()
    assert isinstance(rotated, Rejected)
    assert "rotated during the login" in rotated.reason
    store.tokens.clear()
    assert isinstance(proved(), Rejected)


# -- live sessions -------------------------------------------------------------------------------------------


def test_token_session_ends_when_the_token_or_its_owner_is_no_longer_valid(store: Store) -> None:
    new = store.make()
    credential = store.accepted(new.text).credential

    def problem(groups: tuple[str, ...] = ("staff",), now_ms: int = NOW) -> str | None:
        return store.authentication.no_longer_valid(credential, groups, now_ms)

    assert problem() is None
    assert problem(groups=("staff", "admins")) == "the API token's owner was taken out of a group"
    assert problem(now_ms=NOW + 1000) == "the API token is expired"
    assert problem(now_ms=NOW + 999) is None
    store.users["alice"].enabled = False
    assert problem() == "the API token: its owner was disabled"
    store.users["alice"].enabled = True
    secret = store.tokens[new.token_id].secret
    store.change(new, secret=stored(b"n" * 32), version=2, previous=secret, previous_until_ms=NOW + 10)
    assert problem(now_ms=NOW + 9) is None
    assert problem(now_ms=NOW + 10) == "the API token was rotated"
    store.change(new, version=3)
    assert problem() == "the API token was rotated", "the overlap of a second rotation is not the first's"
    store.change(new, version=0)  # as after a restore of older metadata
    assert problem() == "the API token was rotated"
    store.change(new, revoked_at_ms=NOW)
    assert problem() == "the API token is revoked"
    store.tokens.clear()
    assert problem() == "the API token no longer exists"


CAROL = Principal("User", "idp-carol")
ORIGINS = [
    TokenOrigin("jwt", "id-1", "https://issuer", "carol", issued_at_ms=5),
    TokenOrigin("certificate", "ab" * 32, "CN=CA", serial="a3f"),
]


@pytest.mark.parametrize("origin", ORIGINS)
def test_token_is_valid_only_while_the_identity_that_created_it_is(store: Store, origin: TokenOrigin) -> None:
    new = store.make(owner=CAROL, creator=Principal("User", "idp-dave"), local_owner=False, origin=origin)
    asked: list[Credential] = []
    problem: list[str] = []

    def judge(credential: Credential) -> str | None:
        asked.append(credential)
        return problem[0] if problem else None

    store.authentication.origins[origin.kind] = judge
    session = store.accepted(new.text).credential
    assert store.authentication.no_longer_valid(session, (), NOW) is None
    expected = Credential(
        origin.kind,
        origin.id,
        issuer=origin.issuer,
        subject=origin.subject,
        issued_at_ms=origin.issued_at_ms,
        serial=origin.serial,
    )
    assert asked == [expected] * 2
    assert asked[0].user == "idp-dave", "a revocation may name the user instead of the subject"
    problem.append("revoked: it")
    why = f"made with a {origin.kind}: revoked: it"
    assert store.refused(new.text) == f"API token {new.token_id} of {CAROL}: {why}"
    assert store.authentication.no_longer_valid(session, (), NOW) == f"the API token: {why}"
    [verifier] = store.authentication.scram_verifiers(new.token_id, SHA_256, NOW)
    proved = store.authentication.finish_scram_login(new.token_id, verifier, host="10.1.2.3", now_ms=NOW)
    assert isinstance(proved, Rejected)


def test_api_token_created_with_a_certificate_is_refused_when_certificates_are_not_accepted(
    store: Store,
) -> None:
    new = store.make(owner=CAROL, creator=CAROL, local_owner=False, origin=ORIGINS[1])
    assert store.refused(new.text).endswith("made with a certificate, and none is accepted here")


def test_local_user_does_not_inherit_the_token_of_an_external_user_of_that_name(store: Store) -> None:
    """Made by somebody else for that name, it is meant for whoever has it."""
    store.authentication.origins["jwt"] = lambda _credential: None
    own = store.make(owner=CAROL, creator=CAROL, local_owner=False, origin=ORIGINS[0])
    given = store.make(
        owner=CAROL, creator=Principal("User", "kc-admin"), local_owner=False, origin=ORIGINS[0]
    )
    session = store.accepted(own.text).credential
    store.users["idp-carol"] = User()
    assert store.refused(own.text).endswith("its owner's name became a local user's")
    assert store.authentication.no_longer_valid(session, (), NOW) is not None
    store.accepted(given.text)


def test_api_token_revalidation_ignores_sessions_with_other_credentials(store: Store) -> None:
    password = Credential("password", "alice", 1)
    assert store.authentication.no_longer_valid(password, ("x",), NOW) is None
    namesake = Credential("password", store.make().token_id)
    subject = Subject(Principal("User", namesake.id), "10.1.2.3", owner_groups=(("x",),))
    assert store.authentication.session_problem(subject, namesake, NOW) is None


# -- addresses -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("host", "ranges", "inside"),
    [
        ("10.1.2.3", (), True),
        ("10.1.2.3", ("10.0.0.0/8",), True),
        ("::ffff:10.1.2.3", ("10.0.0.0/8",), True),
        ("11.1.2.3", ("10.0.0.0/8",), False),
        ("11.1.2.3", ("10.0.0.0/8", "11.1.2.3/32"), True),
        ("2001:db8::1", ("2001:db8::/32",), True),
        ("2001:db8::1%eth0", ("2001:db8::/32",), True),
        ("10.1.2.3", ("2001:db8::/32",), False),
        ("not an address", ("0.0.0.0/0",), False),
        ("not an address", (), True),
    ],
)
def test_token_address_restriction_matches_hosts_against_cidr_ranges(
    host: str, ranges: tuple[str, ...], inside: bool
) -> None:
    assert in_ranges(host, ranges) is inside


def test_cidr_ranges_are_normalised_and_invalid_ones_refused() -> None:
    assert canonical_range(" 10.0.0.0/255.0.0.0 ") == "10.0.0.0/8"
    assert canonical_range("10.0.0.1") == "10.0.0.1/32"
    assert canonical_range("2001:DB8::/32") == "2001:db8::/32"
    for wrong in ("10.0.0.1/8", "localhost", "", "10.0.0.0/33"):
        with pytest.raises(ValueError, match="is not an address range"):
            canonical_range(wrong)


def test_token_session_ends_when_the_groups_that_limit_it_change(store: Store) -> None:
    credential = store.accepted(store.make(owner=CAROL, local_owner=False).text).credential
    subject = Subject(CAROL, "10.1.2.3")
    assert store.authentication.session_problem(subject, credential, NOW) is None
    store.users[CAROL.name] = User(groups=("temps",))
    problem = store.authentication.session_problem(subject, credential, NOW)
    assert problem == "the groups of the API token's owner have changed"


def test_token_session_goes_on_while_nothing_changes_until_the_token_expires(store: Store) -> None:
    store.users["alice"].groups = ("ops", "staff")
    found = store.accepted(store.make().text)
    subject = Subject(found.principal, "10.1.2.3", groups=found.groups)
    assert store.authentication.session_problem(subject, found.credential, NOW + 999) is None
    assert "expired" in store.authentication.session_problem(subject, found.credential, NOW + 1000)


def test_token_of_an_external_owner_is_limited_by_its_first_and_its_latest_groups(store: Store) -> None:
    new = store.make(owner=CAROL, local_owner=False, owner_groups=OwnerGroups(("a", "b"), ("c",), NOW))
    found = store.accepted(new.text)
    assert (found.groups, found.owner_groups) == ((), (("a", "b"), ("c",)))
    subject = Subject(CAROL, "10.1.2.3", owner_groups=found.owner_groups)
    assert store.authentication.session_problem(subject, found.credential, NOW) is None
    store.change(new, owner_groups=OwnerGroups(("a", "b"), ("d",), NOW))
    assert store.authentication.session_problem(subject, found.credential, NOW) is not None


def test_token_older_than_its_local_owner_is_limited_by_all_its_groups_and_gains_none(store: Store) -> None:
    new = store.make(owner=CAROL, local_owner=False)
    store.users[CAROL.name] = User(groups=())
    assert store.accepted(new.text).owner_groups == ()
    store.users[CAROL.name] = User(groups=("temps", "interns"))
    found = store.accepted(new.text)
    assert (found.groups, found.owner_groups) == ((), (("interns", "temps"),))
    store.change(new, owner_groups=OwnerGroups(("a",), ("a",), NOW))
    assert store.authentication.owner_groups(store.tokens[new.token_id]) == (("interns", "temps"), ("a",))
    store.change(new, owner_groups=OwnerGroups(("a",), ("b",), NOW))
    assert store.authentication.owner_groups(store.tokens[new.token_id])[1:] == (("a",), ("b",))


@pytest.mark.parametrize(
    "owned", [{}, {"owner": CAROL, "local_owner": False, "owner_groups": OwnerGroups(("a",), ("b",), NOW)}]
)
@pytest.mark.parametrize("scope", [None, (), ("topic:orders:produce", "role:consumer")])
def test_subject_for_a_token_has_the_rights_of_a_login_with_it(
    store: Store, owned: dict, scope: tuple[str, ...] | None
) -> None:
    new = store.make(scope=scope, **owned)
    found = store.accepted(new.text)
    assert found.scope == scope, "an empty scope allows nothing, and is not the same as none"
    owner = Subject(found.principal, "10.1.2.3", groups=("admins",))
    assert store.authentication.subject_for_token(store.tokens[new.token_id], owner) == Subject(
        found.principal,
        "10.1.2.3",
        groups=found.groups,
        owner_groups=found.owner_groups,
        scope=found.scope,
        token_id=new.token_id,
    )


def test_suspended_token_is_refused(store: Store) -> None:
    earlier, new, other = store.make(), store.make(), store.make()
    store.authentication.suspended = (earlier.token_id, new.token_id)
    store.accepted(other.text)
    assert store.refused(new.text).endswith("its owner has left")


def test_token_of_a_deleted_namespace_is_refused(store: Store) -> None:
    authentication = TokenAuthentication(
        lambda: store, store, store.keys, lambda *_use: None, realm_of=lambda _token: None
    )
    new = store.make(owner=CAROL, local_owner=False)
    assert authentication.verify(new.text, host="10.1.2.3", now_ms=NOW).reason.endswith(
        "its namespace no longer exists"
    )
