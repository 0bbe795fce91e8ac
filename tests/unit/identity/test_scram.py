"""The server's side of SCRAM: who gets in, and that outsiders cannot tell one refusal from another."""

from __future__ import annotations

import hmac
import itertools
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from types import FrameType

import pytest

from rivven.identity import scram as server
from rivven.identity.authenticator import Authenticated, Challenge, Credential, Rejected, Step
from rivven.identity.decoy_credentials import VerifierShape
from rivven.protocol import scram
from rivven.protocol.scram import ScramMechanism, ScramVerifier
from rivven.types import Principal
from tests.unit.identity.directory import Store, Stored, services

SHA_256, SHA_512 = ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512
PASSWORD = "correct horse battery"


def seeded(seed: str = "seed") -> Callable[[int], bytes]:
    """Entropy that is the same in every run."""
    counter = itertools.count()

    def draw(size: int) -> bytes:
        blocks: Iterator[bytes] = (
            hmac.digest(seed.encode(), b"%d %d" % (next(counter), i), "sha256") for i in itertools.count()
        )
        out = b""
        while len(out) < size:
            out += next(blocks)
        return out[:size]

    return draw


class Directory(Store):
    """Users with one verifier each."""

    def __init__(self, *users: tuple[str, ScramVerifier]) -> None:
        super().__init__(*(Stored(name, groups=("staff",), verifiers=(user,)) for name, user in users))


SHAPES = (VerifierShape(4096, 32),)


def verifier(
    mechanism: ScramMechanism = SHA_256, password: str = PASSWORD, iterations: int = 4096
) -> ScramVerifier:
    return scram.derive_verifier(mechanism, password, b"s" * 32, iterations)


def conversation(
    directory: Directory, mechanism: ScramMechanism = SHA_256, key: bytes = b"k" * 32
) -> server.ScramAuthenticator:
    return server.ScramAuthenticator(mechanism, services(directory, key, SHAPES), seeded())


def log_in(
    authenticator: server.ScramAuthenticator, user: str, password: str, mechanism: ScramMechanism = SHA_256
) -> Step:
    first = scram.client_first(user, "clientnonce")
    challenge = authenticator.step(first.message, 0)
    assert isinstance(challenge, Challenge)
    server_first = scram.parse_server_first(challenge.token, first)
    final, expected = scram.client_final(mechanism, password, first, server_first)
    step = authenticator.step(final, 0)
    if isinstance(step, Authenticated):
        scram.verify_server_final(step.token, expected)
    return step


@pytest.mark.parametrize("mechanism", list(ScramMechanism))
@pytest.mark.parametrize("user", ["alice", "a,b=c", "urn:x:y", "Ünï", "*", " a "])
def test_scram_with_the_right_password_authenticates_both_sides(mechanism: ScramMechanism, user: str) -> None:
    directory = Directory((user, verifier(mechanism)))
    step = log_in(conversation(directory, mechanism), user, PASSWORD, mechanism)
    assert isinstance(step, Authenticated)
    assert step.principal == Principal("User", user)
    assert step.expires_at_ms is None
    assert step.groups == ("staff",)
    assert step.credential == Credential("password", user, 2)


def test_scram_rejects_a_wrong_password_and_gives_the_reason_only_to_the_operator() -> None:
    step = log_in(conversation(Directory(("alice", verifier()))), "alice", "wrong")
    assert step == Rejected("SCRAM client-final: wrong proof (user 'alice')")


def test_scram_rejects_an_unknown_user_at_the_same_step_as_a_wrong_password() -> None:
    step = log_in(conversation(Directory(("alice", verifier()))), "mallory", PASSWORD)
    digest = services(Directory()).name_digest("mallory")
    assert step == Rejected(f"SCRAM client-final: wrong proof (unknown user {digest})")


def test_scram_does_not_accept_a_credential_of_the_other_mechanism() -> None:
    step = log_in(conversation(Directory(("alice", verifier(SHA_512)))), "alice", PASSWORD)
    assert isinstance(step, Rejected)


def test_scram_rejects_a_disabled_user_like_an_unknown_one() -> None:
    directory = Directory(("alice", verifier()))
    directory.change("alice", enabled=False)
    step = log_in(conversation(directory), "alice", PASSWORD)
    assert step == Rejected("SCRAM client-final: wrong proof (unknown user 'alice')")
    directory.change("alice", enabled=True)
    assert isinstance(log_in(conversation(directory), "alice", PASSWORD), Authenticated)


CHANGES = {
    "disabled": lambda directory: directory.change("alice", enabled=False),
    "removed": lambda directory: directory.delete("alice"),
    "new password": lambda directory: directory.change("alice", verifiers=(verifier(password="another"),)),
}


@pytest.mark.parametrize("change", CHANGES)
def test_user_changed_during_a_scram_login_is_rejected(change: str) -> None:
    directory = Directory(("alice", verifier()))
    authenticator = conversation(directory)
    first = scram.client_first("alice", "clientnonce")
    challenge = authenticator.step(first.message, 0)
    assert isinstance(challenge, Challenge)
    CHANGES[change](directory)
    final, _ = scram.client_final(SHA_256, PASSWORD, first, scram.parse_server_first(challenge.token, first))
    step = authenticator.step(final, 0)
    assert isinstance(step, Rejected)
    assert step.token == b""


def test_second_user_cannot_finish_the_scram_exchange_of_the_first() -> None:
    directory = Directory(("alice", verifier()), ("bob", verifier(password="bobs")))
    mine, other = conversation(directory), conversation(directory)
    first = scram.client_first("bob", "clientnonce")
    challenge = mine.step(first.message, 0)
    assert isinstance(challenge, Challenge)
    assert isinstance(other.step(scram.client_first("alice", "clientnonce").message, 0), Challenge)
    final, _ = scram.client_final(SHA_256, "bobs", first, scram.parse_server_first(challenge.token, first))
    assert isinstance(other.step(final, 0), Rejected)


@pytest.mark.parametrize(
    ("change", "why"),
    [
        (lambda text: text.replace("c=biws", "c=eSws"), "channel binding"),
        (lambda text: text.replace("r=clientnonce", "r=clientnoncX"), "nonce"),
        (lambda text: text[: text.index(",p=")] + "x" + text[text.index(",p=") :], "nonce"),
        (lambda text: text + ",m=x", "client-final"),
        (lambda text: text.replace("r=", "r=x,r="), "client-final"),
    ],
)
def test_every_field_of_the_scram_client_final_message_is_checked(
    change: Callable[[str], str], why: str
) -> None:
    authenticator = conversation(Directory(("alice", verifier())))
    first = scram.client_first("alice", "clientnonce")
    challenge = authenticator.step(first.message, 0)
    assert isinstance(challenge, Challenge)
    final, _ = scram.client_final(SHA_256, PASSWORD, first, scram.parse_server_first(challenge.token, first))
    step = authenticator.step(change(final.decode()).encode(), 0)
    assert isinstance(step, Rejected)
    assert why in step.reason


@pytest.mark.parametrize(
    "token",
    [
        b"",
        b"n,,n=alice",
        b"n,,m=x,n=alice,r=abc",
        b"n,,n=alice,r=abc,r=def",
        b"p=tls-unique,,n=alice,r=abc",
        b"y,,n=alice,r=abc",
        b"n,a=bob,n=alice,r=abc",
        b"n,,n=alice,r=abc,tokenauth=true",
        b"n,,n=,r=abc",
        b"\xff\xfe",
    ],
)
def test_bad_scram_first_message_is_rejected_and_ends_the_exchange(token: bytes) -> None:
    authenticator = conversation(Directory(("alice", verifier())))
    assert isinstance(authenticator.step(token, 0), Rejected)
    assert isinstance(authenticator.step(scram.client_first("alice", "n").message, 0), Rejected)


def test_scram_proof_can_be_tried_only_once() -> None:
    authenticator = conversation(Directory(("alice", verifier())))
    assert isinstance(log_in(authenticator, "alice", "wrong"), Rejected)
    assert authenticator.step(b"c=biws,r=x,p=AAAA", 0) == Rejected(
        "the client sent a SASL message after the exchange had finished"
    )


def test_scram_user_names_are_compared_exactly() -> None:
    names = ("alice", "Alice", "alice" + "x" * 200, "alice" + "x" * 201)
    directory = Directory(*((name, verifier(password=f"of {name}")) for name in names))
    for name in names:
        assert log_in(conversation(directory), name, f"of {name}").principal == Principal("User", name)


def test_scram_server_nonces_differ_between_exchanges() -> None:
    credentials = services(Directory(("alice", verifier())))
    entropy = seeded()
    message = scram.client_first("alice", "clientnonce").message
    steps = [server.ScramAuthenticator(SHA_256, credentials, entropy).step(message, 0) for _ in range(50)]
    nonces = {step.token.split(b",")[0] for step in steps if isinstance(step, Challenge)}
    assert len(nonces) == 50
    assert min(len(nonce) for nonce in nonces) >= len("r=clientnonce") + 32


def test_hostile_scram_user_name_is_logged_shortened_and_escaped() -> None:
    step = log_in(conversation(Directory()), "x\n" * 500, "y")
    assert isinstance(step, Rejected)
    assert "\n" not in step.reason
    assert len(step.reason) < 250


class TestUnknownUsers:
    """What somebody without a password can observe."""

    def challenge(self, directory: Directory, user: str, key: bytes = b"k" * 32) -> scram.ServerFirst:
        first = scram.client_first(user, "clientnonce")
        step = conversation(directory, key=key).step(first.message, 0)
        assert isinstance(step, Challenge)
        return scram.parse_server_first(step.token, first)

    def test_salt_of_an_unknown_user_is_stable_across_attempts_and_restarts(self) -> None:
        salts = {self.challenge(Directory(("alice", verifier())), "mallory").salt for _ in range(5)}
        assert len(salts) == 1

    def test_salt_of_an_unknown_user_depends_on_name_mechanism_and_secret_key(self) -> None:
        directory = Directory(("alice", verifier()))
        one = self.challenge(directory, "mallory")
        assert self.challenge(directory, "mallorx").salt != one.salt
        assert self.challenge(directory, "mallory", key=b"z" * 32).salt != one.salt
        credentials = services(directory)
        assert (
            credentials.decoy_verifier("m", SHA_256).salt
            != credentials.decoy_verifier("m", SHA_512).salt[:32]
        )

    def test_scram_challenge_for_an_unknown_user_looks_like_that_for_a_known_user(self) -> None:
        directory = Directory(("alice", verifier()))
        known, unknown = self.challenge(directory, "alice"), self.challenge(directory, "mallory")
        assert (len(unknown.salt), unknown.iterations) == (len(known.salt), known.iterations)

    def test_scram_challenge_for_a_mechanism_that_a_user_lacks_mimics_its_other_credential(self) -> None:
        """Unknown users show one shape in both mechanisms, so a known one must not show two."""
        for salt_bytes in (18, 26, 40):
            known = ScramVerifier(SHA_512, b"s" * salt_bytes, 5000, b"a" * 64, b"b" * 64)
            shown = self.challenge(Directory(("alice", known)), "alice")
            assert (len(shown.salt), shown.iterations) == (salt_bytes, 5000)
            assert shown.salt != known.salt

    def test_scram_does_the_same_work_for_unknown_and_known_users(self) -> None:
        """Calls of the primitives, not seconds: exact on every machine."""
        calls: dict[str, int] = {}

        def count(user: str) -> int:
            directory = Directory(
                ("alice", verifier()), ("disabled", verifier()), ("other", verifier(SHA_512))
            )
            directory.change("disabled", enabled=False)
            authenticator = conversation(directory)
            made = 0
            original = hmac.digest

            def digest(*args: object) -> bytes:
                nonlocal made
                made += 1
                return original(*args)  # type: ignore[arg-type]

            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(hmac, "digest", digest)
                first = scram.client_first(user, "clientnonce")
                assert isinstance(authenticator.step(first.message, 0), Challenge)
                final = b"c=biws,r=clientnonce" + b"x" * 32 + b",p=" + b"AAAA" * 10 + b"AAA="
                assert isinstance(authenticator.step(final, 0), Rejected)
            return made

        for user in ("alice", "mallory", "disabled", "other"):
            calls[user] = count(user)
        assert len(set(calls.values())) == 1
        assert calls["alice"] > 0

    @pytest.mark.usefixtures("no_collection")
    def test_scram_first_response_makes_the_same_calls_for_unknown_and_known_users(self) -> None:
        """Those of every function, ours and built in: what could take another time is not there."""

        def calls(user: str) -> Counter[str]:
            directory = Directory(
                ("alice", verifier()), ("disabled", verifier()), ("other", verifier(SHA_512))
            )
            directory.change("disabled", enabled=False)
            authenticator = conversation(directory)
            message = scram.client_first(user, "clientnonce").message
            made: Counter[str] = Counter()

            def called(frame: FrameType, event: str, callee: object) -> None:
                if event == "call":
                    made[frame.f_code.co_qualname] += 1
                elif event == "c_call":
                    made[getattr(callee, "__qualname__", "")] += 1

            sys.setprofile(called)
            try:
                authenticator.step(message, 0)
            finally:
                sys.setprofile(None)
            return made

        known = calls("alice")
        assert known["Decoys.verifier"] == 1
        for user in ("mallory", "disabled", "other"):
            assert calls(user) == known
