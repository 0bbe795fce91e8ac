"""Data keys: how often a provider is asked, when they are replaced, and that no nonce comes twice."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from typing import Any

import pytest

from rivven_client.payloads import Payloads, key_checks
from rivven_client.payloads.format import NONCE_BYTES, KeyHeader, PayloadDamaged, PayloadSeal, SealingRules
from rivven_client.payloads.keys import PayloadKeys
from rivven_keys.keyring_file import KeyringAway
from rivven_keys.provider import KeyGone, KeyMismatch, KeyRefused, ProviderUnavailable
from tests.shipped.threads import NewThreads
from tests.shipped.waiting import until
from tests.unit.keys.clock import HandClock
from tests.unit.keys.scripted_provider import ScriptedProvider

DAY = 86_400
CHECK = key_checks.CHECK_SECONDS
PAUSE = 2 * CHECK


class World:
    """Data keys with a provider and a clock that the test rules."""

    def __init__(self) -> None:
        self.provider = ScriptedProvider()
        self.clock = HandClock()
        self.made: list[PayloadKeys] = []

    def process(self, **limits: Any) -> PayloadKeys:
        """The keys of another process."""
        self.made.append(PayloadKeys(self.provider, SealingRules({}, []), self.clock, **limits))
        return self.made[-1]


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    monkeypatch.setattr(key_checks, "WAIT_SECONDS", 120)
    made, renewals = World(), NewThreads("payload-key")
    yield made
    for keys in made.made:
        keys.close()
    until(lambda: not renewals.alive())  # A renewal unregisters itself just before its thread ends.


def replaced(keys: PayloadKeys, old: PayloadSeal, uses: int = 1) -> PayloadSeal:
    """Another data key than the old one; it is made beside the one that is in use."""
    while (seal := keys.key_for_sealing("t", uses)) is old:
        threading.Event().wait(0.001)
    return seal


def test_key_provider_is_called_once_per_topic_by_a_writer_and_once_by_a_reader(world: World) -> None:
    writer, reader = world.process(), world.process()
    assert not writer.can_seal("t")
    seals = {writer.key_for_sealing("t", 1) for _ in range(100)}
    [seal] = seals
    assert writer.can_seal("t") and writer.can_open("t", seal.header)
    assert world.provider.calls == {"wrap": 1, "unwrap": 1}
    assert not reader.can_open("t", seal.header)
    assert {
        reader.key_for_opening("t", seal.header).open(seal.seal(bytes(12), b"x")) for _ in range(100)
    } == {b"x"}
    assert reader.can_open("t", seal.header)
    assert world.provider.calls == {"wrap": 1, "unwrap": 2, "current_id": 1}


def test_threads_that_need_a_first_data_key_get_the_same_one(world: World) -> None:
    keys, found = world.process(), []
    together = threading.Barrier(8)

    def seal() -> None:
        together.wait()
        found.append(keys.key_for_sealing("t", 1))

    threads = [threading.Thread(target=seal) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(found) == 8 and len(set(found)) == 1
    assert world.provider.calls["wrap"] == 1


def test_data_key_is_replaced_by_age_and_the_old_one_still_decrypts(world: World) -> None:
    keys = world.process(lifetime_secs=DAY)
    first = keys.key_for_sealing("t", 1)
    world.clock.seconds += DAY - 1
    assert keys.key_for_sealing("t", 1) is first
    world.clock.seconds += 1
    second = replaced(keys, first)
    assert KeyHeader.decode("t", second.header).key_id != KeyHeader.decode("t", first.header).key_id
    assert keys.key_for_opening("t", first.header).open(first.seal(bytes(12), b"old")) == b"old"
    assert world.process().key_for_opening("t", first.header).open(first.seal(bytes(12), b"old")) == b"old"


def test_payload_data_key_is_replaced_before_its_random_nonce_use_limit(world: World) -> None:
    keys = world.process(uses_max=10)
    first = keys.key_for_sealing("t", 5)
    assert keys.key_for_sealing("t", 1) is first, "over the half another one is made"
    replaced(keys, first, uses=0)
    world.provider.failure = lambda call, _use: ProviderUnavailable("away")
    second = keys.key_for_sealing("t", 10)
    assert not keys.can_seal("t")
    with pytest.raises(ProviderUnavailable):
        keys.key_for_sealing("t", 1)
    world.provider.failure = lambda _call, _use: None
    assert keys.key_for_sealing("t", 1) not in (first, second)


def test_key_provider_outage_does_not_affect_cached_data_keys(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    keys = world.process(lifetime_secs=DAY)
    first = keys.key_for_sealing("t", 1)
    world.provider.failure = lambda call, _use: ProviderUnavailable(f"{call}: away")
    world.clock.seconds += DAY
    assert keys.key_for_sealing("t", 1) is first
    while not caplog.messages:
        threading.Event().wait(0.001)
    assert caplog.messages == ["t: the data key stays in use, since there is no new one: wrap: away"]
    for _ in range(10):
        assert keys.key_for_sealing("t", 1) is first
    assert world.provider.calls["wrap"] == 2, "it is not asked again at once"
    with pytest.raises(ProviderUnavailable):
        keys.key_for_sealing("another", 1)
    with pytest.raises(ProviderUnavailable):
        world.process().key_for_opening("t", first.header)
    world.provider.failure = lambda _call, _use: None
    world.clock.seconds += 60
    replaced(keys, first)


def test_key_provider_rotation_applies_to_new_data_keys(world: World) -> None:
    keys = world.process()
    first = keys.key_for_sealing("t", 1)
    kek = world.provider.rotate("")
    keys.rotate()
    second = keys.key_for_sealing("t", 1)
    assert KeyHeader.decode("t", second.header).wrapped.key_id == kek
    reader = world.process()
    for seal in (first, second):
        assert reader.key_for_opening("t", seal.header).open(seal.seal(bytes(12), b"x")) == b"x"
    old = KeyHeader.decode("t", first.header).wrapped.key_id
    world.provider.destroy(old)
    with pytest.raises(KeyGone, match=f"{old} was destroyed"):
        world.process().key_for_opening("t", first.header)


def test_payload_data_key_cache_is_bounded(world: World) -> None:
    keys = world.process(keys_max=3)
    seals = [keys.key_for_sealing(f"t{number}", 1) for number in range(5)]
    assert [keys.can_seal(f"t{number}") for number in range(5)] == [False, False, True, True, True]
    assert [keys.can_open(f"t{number}", seal.header) for number, seal in enumerate(seals)] == [
        False,
        False,
        True,
        True,
        True,
    ]
    assert keys.key_for_opening("t0", seals[0].header).open(seals[0].seal(bytes(12), b"x")) == b"x"


def test_data_key_is_bound_to_one_topic(world: World) -> None:
    seal = world.process().key_for_sealing("t", 1)
    with pytest.raises(
        PayloadDamaged, match=r"^other: a payload's data key was wrapped for another .* cannot be unwrapped"
    ):
        world.process().key_for_opening("other", seal.header)


def test_data_key_wrapped_by_an_untrusted_key_is_refused_without_unwrapping(world: World) -> None:
    """A KMS key may be open to everybody, its owner's account is in its id; here names stand for accounts."""
    world.provider.rotate("stranger")
    forged = world.process(kek="stranger").key_for_sealing("t", 1)
    world.provider.calls.clear()
    with pytest.raises(
        PayloadDamaged, match=r"by stranger:k1-\w+, which is not a trusted key; .*'stranger' in"
    ):
        world.process().key_for_opening("t", forged.header)
    assert world.provider.calls["unwrap"] == 0
    assert world.process(trusted=["stranger"]).key_for_opening("t", forged.header)


def test_key_provider_refusal_is_raised_to_the_encrypting_caller(world: World) -> None:
    world.provider.failure = lambda _call, _use: KeyRefused("not for you")
    with pytest.raises(KeyRefused, match="not for you"):
        world.process().key_for_sealing("t", 1)


def test_payload_encryption_never_repeats_a_nonce(world: World) -> None:
    payloads = Payloads(world.provider, fields={"f": ["/*"]})
    nonces = [payloads.seal("t", b"x")[0][:NONCE_BYTES] for _ in range(20_000)]  # type: ignore[index]
    assert len(set(nonces)) == len(nonces)
    sealed = payloads.seal("f", str([1] * 5_000))[0]
    assert sealed is not None
    fields = sealed.decode().strip('[]"').split('", "')
    assert len({field[:16] for field in fields}) == 5_000, "16 characters are 12 bytes"
    payloads.close()


def kek_of(seal: PayloadSeal) -> str:
    return KeyHeader.decode("t", seal.header).wrapped.key_id


def test_first_record_after_a_pause_uses_no_data_key_of_a_destroyed_kek(world: World) -> None:
    writer, reader = world.process(), world.process()
    old = writer.key_for_sealing("t", 1)
    reader.key_for_opening("t", old.header)
    kek = world.provider.rotate("")
    world.provider.destroy(kek_of(old))
    world.clock.seconds += PAUSE
    new = writer.key_for_sealing("t", 1)
    assert kek_of(new) == kek
    for keys in (writer, reader):
        with pytest.raises(KeyGone, match="destroyed"):
            keys.key_for_opening("t", old.header)
        assert keys.key_for_opening("t", new.header).open(new.seal(bytes(12), b"x")) == b"x"


def test_busy_program_notices_a_destroyed_kek_without_waiting(world: World) -> None:
    keys, answer = world.process(), threading.Event()
    seal = keys.key_for_sealing("t", 1)
    world.provider.failure = lambda _call, _use: KeyGone("gone") if answer.wait(120) else None
    world.clock.seconds += CHECK
    try:
        assert keys.key_for_sealing("t", 1) is keys.key_for_opening("t", seal.header) is seal
        world.clock.seconds += DAY
        assert keys.can_seal("t") and keys.can_open("t", seal.header)
    finally:
        answer.set()
    until(lambda: not keys.can_seal("t") and not keys.can_open("t", seal.header))
    with pytest.raises(KeyGone):
        keys.key_for_sealing("t", 1)


def test_one_check_covers_all_data_keys_of_a_kek_and_replaces_none(world: World) -> None:
    writer, reader = world.process(), world.process()
    seals = {topic: writer.key_for_sealing(topic, 1) for topic in ("t", "u")}
    opening = {topic: reader.key_for_opening(topic, seal.header) for topic, seal in seals.items()}
    world.clock.seconds += PAUSE
    world.provider.calls.clear()
    assert {topic: reader.key_for_opening(topic, seal.header) for topic, seal in seals.items()} == opening
    assert world.provider.calls == {"unwrap": 1}
    assert writer.key_for_sealing("t", 1) is seals["t"]


@pytest.mark.parametrize(
    ("error", "state", "seals", "opens"),
    [
        (ProviderUnavailable("away"), "enabled", True, True),
        (KeyringAway("no file"), "enabled", True, True),
        (KeyRefused("no right", access_denied=True), "enabled", True, True),
        (KeyRefused("the login has expired"), "enabled", True, True),
        (KeyRefused("not usable"), "pending-destruction", False, False),
        (KeyMismatch("another key has its name"), "enabled", False, False),
    ],
    ids=str,
)
def test_cached_data_key_outlasts_only_errors_that_say_nothing_of_its_kek(
    world: World, error: Any, state: Any, seals: bool, opens: bool
) -> None:
    keys = world.process()
    seal = keys.key_for_sealing("t", 1)
    world.provider.states[kek_of(seal)] = state
    world.provider.failure = lambda call, _use: error if call == "unwrap" else None
    world.clock.seconds += PAUSE
    for is_kept, use in (
        (seals, lambda: keys.key_for_sealing("t", 1)),
        (opens, lambda: keys.key_for_opening("t", seal.header)),
    ):
        if is_kept:
            assert use() is seal
        else:
            with pytest.raises((KeyRefused, PayloadDamaged)):
                use()


def test_expired_login_stops_no_program_that_has_its_keys(world: World) -> None:
    keys = world.process()
    seal = keys.key_for_sealing("t", 1)
    world.provider.failure = lambda _call, _use: KeyRefused("the token has expired")
    world.clock.seconds += PAUSE
    assert keys.key_for_sealing("t", 1) is keys.key_for_opening("t", seal.header) is seal


def test_disabled_kek_is_noticed_without_the_right_to_describe_it(world: World) -> None:
    keys = world.process(trusted=[""])
    seal = keys.key_for_sealing("t", 1)
    world.provider.failure = lambda call, _use: KeyRefused("refused", access_denied=call == "state")
    world.clock.seconds += PAUSE
    with pytest.raises(KeyRefused):
        keys.key_for_sealing("t", 1)
    with pytest.raises(KeyRefused):
        keys.key_for_opening("t", seal.header)


def test_producer_that_may_only_encrypt_notices_a_destroyed_kek(world: World) -> None:
    keys = world.process()
    world.provider.failure = lambda call, _use: None if call == "wrap" else KeyRefused(access_denied=True)
    old = keys.key_for_sealing("t", 1)
    world.clock.seconds += PAUSE
    assert keys.key_for_sealing("t", 1) is old
    assert world.provider.calls["unwrap"] == 1, "a denied call is not repeated"
    kek = world.provider.keyring.rotate("")
    world.provider.keyring.destroy(kek_of(old))
    world.clock.seconds += PAUSE
    assert kek_of(keys.key_for_sealing("t", 1)) == kek


def test_silent_key_provider_is_awaited_once_and_stops_nobody(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_checks, "WAIT_SECONDS", 0.01)
    keys, answer = world.process(), threading.Event()
    seal, _ = keys.key_for_sealing("t", 1), keys.key_for_sealing("u", 1)
    world.provider.failure = lambda _call, _use: ProviderUnavailable() if answer.wait(120) else None
    world.clock.seconds += PAUSE
    try:
        assert not keys.can_seal("t") and not keys.can_open("t", seal.header)
        assert keys.key_for_sealing("t", 1) is seal
        assert keys.can_seal("t") and keys.can_seal("u") and keys.can_open("t", seal.header)
    finally:
        answer.set()


def test_key_is_checked_in_an_exit_handler_which_can_start_no_thread(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_thread: threading.Thread) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    keys = world.process()
    keys.key_for_sealing("t", 1)
    kek = world.provider.rotate("")
    world.clock.seconds += PAUSE
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        assert kek_of(keys.key_for_sealing("t", 1)) == kek
