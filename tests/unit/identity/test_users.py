"""One directory over two sources: who exists, what they may log in with, and when a session must end."""

from __future__ import annotations

import random
import sys
from collections import Counter

import pytest

from rivven.clock import SystemClock
from rivven.cluster.metadata.commands import AlterScram, ScramUpsertion
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.users import AlterUser, DynamicUsers
from rivven.config.broker_settings import broker_defaults
from rivven.core.tasks import Tasks
from rivven.identity.authenticator import NO_CREDENTIAL, Challenge, Credential
from rivven.identity.authenticator_services import AuthenticationServices
from rivven.identity.decoy_credentials import Decoys, VerifierShape
from rivven.identity.password_verifiers import Argon2Password, Argon2Shape, ScramPassword
from rivven.identity.scram import ScramAuthenticator
from rivven.identity.users import FileUser, UserConflict, Users
from rivven.protocol.scram import ScramMechanism, ScramVerifier, client_first, derive_verifier
from rivven.testing.journal import MemoryJournal
from rivven.types import Principal
from tests.unit.identity.directory import Store, Stored

SHA_256, SHA_512 = ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512
ARGON2 = Argon2Password("$argon2id$v=19$m=64,t=1,p=1$c2FsdHNhbHRzYWx0$8iKb1CBTCdLkWeFAYwtnkA")


def verifier(mechanism: ScramMechanism = SHA_256, mark: bytes = b"a") -> ScramVerifier:
    size = mechanism.key_bytes
    return ScramVerifier(mechanism, b"s" * 32, 4096, mark * size, b"b" * size)


@pytest.fixture
def store() -> Store:
    return Store(
        Stored("ann", groups=("dev",), verifiers=(verifier(), verifier(SHA_512))),
        Stored("old", enabled=False, verifiers=(verifier(),)),
    )


@pytest.fixture
def users(store: Store) -> Users:
    made = Users(store)
    made.replace_file_users(
        {
            "fred": FileUser("fred", groups=("ops",), roles=("producer",), verifiers=(verifier(),)),
            "gone": FileUser("gone", enabled=False, verifiers=(verifier(),)),
            "argon": FileUser("argon", verifiers=(verifier(),), passwords=(ARGON2,)),
            "tokens": FileUser("tokens"),
        }
    )
    return made


def test_user_directory_finds_users_of_the_file_and_of_the_metadata_alike(users: Users) -> None:
    fred, ann = users.find("fred"), users.find("ann")
    assert fred is not None
    assert ann is not None
    assert (fred.source, fred.groups, fred.roles, fred.enabled) == ("file", ("ops",), ("producer",), True)
    assert (ann.source, ann.groups, ann.roles, ann.enabled) == ("metadata", ("dev",), (), True)
    assert ann.mechanisms == ((SHA_256, 4096), (SHA_512, 4096))
    assert users.names() == ["ann", "argon", "fred", "gone", "old", "tokens"]
    assert users.known_groups() == {"dev", "ops"}
    assert users.groups_of("fred") == ("ops",)
    assert users.roles_of("fred") == ("producer",)
    assert users.in_file("fred")
    assert not users.in_file("ann")
    assert users.any


def test_unknown_user_has_no_identity_groups_or_roles(users: Users) -> None:
    assert users.find("mallory") is None
    assert users.identity("mallory") is None
    assert users.groups_of("mallory") == users.roles_of("mallory") == ()
    assert not Users(Store()).any


@pytest.mark.parametrize("name", ["old", "gone", "mallory"])
def test_disabled_or_unknown_user_has_no_verifiers(users: Users, name: str) -> None:
    assert users.scram_verifier(name, SHA_256) is None
    assert users.password_verifier(name) is None
    assert users.identity(name) is None


def test_user_directory_finds_verifiers_by_mechanism_and_prefers_argon2id_for_passwords(users: Users) -> None:
    assert users.scram_verifier("ann", SHA_512) == verifier(SHA_512)
    assert users.scram_verifier("fred", SHA_512) is None
    assert users.password_verifier("fred") == ScramPassword(verifier())
    assert users.password_verifier("argon") == ARGON2
    assert users.password_verifier("tokens") is None
    assert users.argon2 == (Argon2Shape(64, 1, 1),)


def test_user_identity_carries_its_groups_and_its_credential_version(users: Users) -> None:
    identity, user = users.identity("fred"), users.find("fred")
    assert identity is not None
    assert user is not None
    assert identity.principal == Principal("User", "fred")
    assert identity.groups == ("ops",)
    assert identity.credential == Credential("password", "fred", user.version)


def test_user_name_may_not_be_in_both_the_file_and_the_metadata(users: Users, store: Store) -> None:
    before = users.version
    with pytest.raises(UserConflict, match=r": ann, old$") as refused:
        users.replace_file_users({name: FileUser(name) for name in ("old", "ann", "new")})
    assert refused.value.names == ("ann", "old")
    assert users.version == before
    assert users.in_file("fred")
    assert not users.in_file("new")


def test_many_conflicting_user_names_are_reported_in_one_line() -> None:
    store = Store(*(Stored(f"u{i:03}", verifiers=(verifier(),)) for i in range(200)))
    with pytest.raises(UserConflict) as refused:
        Users(store).replace_file_users({f"u{i:03}": FileUser(f"u{i:03}") for i in range(200)})
    assert str(refused.value).endswith("u009, ...")


def test_user_directory_raises_its_version_and_notifies_listeners_on_every_change(
    users: Users, store: Store
) -> None:
    heard: list[int] = []
    users.on_change.append(lambda: heard.append(users.version))
    before = users.version
    users.replace_file_users({})
    store.change("ann", groups=())
    users.changed()
    assert before < heard[0] < heard[1]
    assert users.known_groups() == frozenset()


class TestSessions:
    """Which sessions survive a change."""

    def opened(self, users: Users, name: str) -> tuple[Credential, tuple[str, ...]]:
        identity = users.identity(name)
        assert identity is not None
        return identity.credential, identity.groups

    def test_session_stays_valid_while_its_user_is_unchanged(self, users: Users, store: Store) -> None:
        for name in ("ann", "fred"):
            assert users.no_longer_valid(*self.opened(users, name)) is None

    def test_session_ends_when_its_user_joins_a_group(self, users: Users, store: Store) -> None:
        credential, groups = self.opened(users, "ann")
        store.change("ann", groups=("dev", "more"))
        assert users.no_longer_valid(credential, groups) == "the user joined a group"
        assert users.no_longer_valid(credential, None) is None

    def test_session_ends_when_its_user_is_deleted_disabled_or_loses_password_or_group(
        self, users: Users, store: Store
    ) -> None:
        session = self.opened(users, "ann")
        store.change("ann", groups=())
        assert users.no_longer_valid(*session) == "the user was taken out of a group"
        store.change("ann", groups=("dev",), enabled=False)
        assert users.no_longer_valid(*session) == "the user was disabled"
        store.change("ann", enabled=True, verifiers=(verifier(mark=b"z"),))
        assert users.no_longer_valid(*session) == "the user's password was changed"
        store.delete("ann")
        assert users.no_longer_valid(*session) == "the user was deleted"

    def test_file_users_keep_their_sessions_until_their_own_lines_change(self, users: Users) -> None:
        session = self.opened(users, "fred")
        fred = FileUser("fred", groups=("ops",), roles=("other",), verifiers=(verifier(),))
        users.replace_file_users({"fred": fred, "new": FileUser("new")})
        assert users.no_longer_valid(*session) is None
        users.replace_file_users(
            {"fred": FileUser("fred", groups=("ops",), verifiers=(verifier(mark=b"z"),))}
        )
        assert users.no_longer_valid(*session) == "the user's password was changed"
        users.replace_file_users({})
        assert users.no_longer_valid(*session) == "the user was deleted"

    def test_user_moved_from_the_users_file_to_the_metadata_counts_as_another_user(
        self, users: Users, store: Store
    ) -> None:
        session = self.opened(users, "fred")
        users.replace_file_users({})
        for version in range(1, 6):
            store.users["fred"] = Stored("fred", groups=("ops",), version=version, verifiers=(verifier(),))
            assert users.no_longer_valid(*session) == "the user's password was changed"

    def test_a_user_deleted_and_made_again_does_not_keep_the_old_sessions(self, users: Users) -> None:
        fred = FileUser("fred", groups=("ops",), verifiers=(verifier(),))
        users.replace_file_users({"fred": fred})
        session = self.opened(users, "fred")
        users.replace_file_users({})
        users.replace_file_users({"fred": fred})
        assert users.no_longer_valid(*session) == "the user's password was changed"

    def test_password_revalidation_ignores_sessions_with_other_credentials(self, users: Users) -> None:
        assert users.no_longer_valid(NO_CREDENTIAL, ()) is None
        assert users.no_longer_valid(Credential("token", "mallory"), ("x",)) is None


@pytest.mark.usefixtures("no_collection")
async def test_verifier_lookup_takes_the_same_work_for_known_and_unknown_users() -> None:
    """Known to the metadata or the file, disabled, with another mechanism, or unknown: counted in calls, as a
    measured time would depend on the machine."""
    metadata = MetadataService(
        MemoryJournal(),
        SystemClock(),
        Tasks(),
        node_id=1,
        broker=broker_defaults(),
        entropy=random.Random(1).randbytes,
    )
    await metadata.start()
    for name, mechanism in (("stored", 1), ("barred", 1), ("other0", 2)):
        upsertion = ScramUpsertion(name, mechanism, 4096, b"s" * 24, b"x" * 32 * mechanism)
        await metadata.submit(AlterScram((), (upsertion,)))
    await metadata.submit(AlterUser("barred", enabled=False))
    users = Users(DynamicUsers(lambda: metadata.image))
    verifiers = (derive_verifier(SHA_256, "x", b"s" * 24, 4096),)
    in_file = [FileUser("infile", verifiers=verifiers), FileUser("closed", False, verifiers=verifiers)]
    users.replace_file_users({user.name: user for user in in_file})
    decoys = Decoys(b"k" * 32, [VerifierShape(4096, 24)])
    services = AuthenticationServices(users, decoys, None)  # type: ignore[arg-type]

    def calls(name: str) -> int:
        conversation = ScramAuthenticator(SHA_256, services, random.Random(1).randbytes)
        message, seen = client_first(name, "nonce").message, Counter[str]()
        sys.setprofile(lambda _frame, event, _what: seen.update([event]))
        try:
            step = conversation.step(message, 0)
        finally:
            sys.setprofile(None)
        assert isinstance(step, Challenge)
        return seen["call"] + seen["c_call"]

    calls("nobody")  # the first of all looks for somebody who is there
    work = {name: calls(name) for name in ("nobody", "stored", "barred", "other0", "infile", "closed")}
    assert max(work.values()) - min(work.values()) <= 2, work
