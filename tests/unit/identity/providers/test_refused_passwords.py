"""The memory of refused passwords: its age, its bound, and what it holds."""

from rivven.identity.providers import refused_passwords
from rivven.identity.providers.refused_passwords import KEPT_SECS, RefusedPasswords
from tests.unit.clock import ManualClock

HERE, THERE = "10.0.0.1", "10.0.0.2"


def make_memory(secret=b"key", ignores_case=True):
    clock = ManualClock()
    return RefusedPasswords(clock.monotonic, secret, ignores_case=ignores_case), clock


def test_repeated_password_is_sent_again_within_a_minute_and_then_every_15_minutes():
    memory, clock = make_memory()
    attempt, sent_at = memory.attempt_of("ann", "wrong"), []
    for second in range(3600):
        if attempt not in memory:
            sent_at.append(second)
        memory.remember(attempt, HERE)
        clock.ms += 1000
    assert sent_at == [0, 45, 945, 1845, 2745]


def test_spellings_of_a_name_share_an_entry_and_those_of_a_password_do_not():
    memory, _ = make_memory()
    memory.remember(memory.attempt_of("Ann Lee", "wrong"), HERE)
    assert all(
        memory.attempt_of(name, "wrong") in memory for name in ("ANN LEE", " ann  lee ", "\uff41nn lee")
    )
    assert memory.attempt_of("Ann Lee", "Wrong") not in memory
    assert memory.attempt_of("annlee", "wrong") not in memory


def test_clearing_forgets_the_passwords_of_one_name():
    memory, _ = make_memory()
    attempts = [memory.attempt_of(*login) for login in (("ann", "a"), ("ann", "b"), ("bob", "a"))]
    for attempt in attempts:
        memory.remember(attempt, HERE)
    assert memory.clear("ANN") == 2
    assert [attempt in memory for attempt in attempts] == [False, False, True]


def test_flood_pushes_nothing_out_and_leaves_room_for_other_addresses(monkeypatch):
    monkeypatch.setattr(refused_passwords, "REFUSALS_MAX", 1000)
    memory, clock = make_memory()
    before, after = memory.attempt_of("ann", "wrong"), memory.attempt_of("bob", "wrong")
    memory.remember(before, HERE)
    flood = [memory.attempt_of("ann", f"guess {number}") for number in range(2000)]
    for attempt in flood:
        memory.remember(attempt, HERE)
    memory.remember(after, THERE)
    assert before in memory and after in memory
    for number, attempt in enumerate(flood):
        memory.remember(attempt, f"address {number}")
    assert sum(attempt in memory for attempt in (before, after, *flood)) == 1000
    clock.ms += KEPT_SECS * 1000
    memory.remember(before, HERE)
    assert before in memory


def test_entry_depends_on_the_key_and_shows_no_shared_password():
    (one, _), (other, _) = make_memory(), make_memory(b"another key")
    assert not set(one.attempt_of("ann", "wrong")) & set(other.attempt_of("ann", "wrong"))
    assert not set(one.attempt_of("ann", "wrong")) & set(one.attempt_of("bob", "wrong"))
