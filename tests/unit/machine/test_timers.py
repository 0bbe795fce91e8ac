"""The heap that forgets lazily, against a plain dictionary."""

from __future__ import annotations

import random

from rivven.machine.timers import STALE_MIN, Timers


def test_empty_timer_heap_has_nothing_due() -> None:
    timers = Timers()
    assert timers.due(10, 5) == ([], None)
    timers.set("a", None)
    assert len(timers) == 0 and timers.get("a") is None


def test_timer_heap_returns_due_keys_and_the_next_deadline() -> None:
    timers = Timers()
    for key, at in (("a", 5), ("b", 10), ("c", 20)):
        timers.set(key, at)
    assert timers.due(4, 5) == ([], 5)
    keys, again = timers.due(10, 5)
    assert set(keys) == {"a", "b"} and again == 20
    assert timers.due(10, 1) == (["a"], 10), "more is due than the limit allows: ask again at once"


def test_rescheduled_timer_is_not_due_at_its_old_deadline() -> None:
    timers = Timers()
    timers.set("a", 5)
    timers.set("a", 50)
    timers.set("b", 6)
    timers.set("b", None)
    assert timers.due(10, 5) == ([], 50)


def test_timer_heap_agrees_with_a_dictionary_and_stays_small() -> None:
    luck = random.Random(11)
    timers, plain = Timers(), dict[str, int]()
    for now in range(3_000):
        key = f"k{luck.randint(0, 30)}"
        at = None if luck.random() < 0.2 else now + luck.randint(1, 400)
        timers.set(key, at)
        plain.pop(key, None)
        if at is not None:
            plain[key] = at
        keys, again = timers.due(now, 100)
        late = {key for key, moment in plain.items() if moment <= now}
        assert set(keys) == late and len(keys) == len(late)
        rest = [moment for moment in plain.values() if moment > now]
        assert (again is None) == (not rest) or again is not None
        assert again is None or (now < again and (not rest or again <= min(rest)))
        assert not rest or again is not None
        for key in late:
            timers.set(key, None)
            del plain[key]
        assert len(timers) == len(plain)
        assert len(timers._heap) <= 2 * len(plain) + STALE_MIN + 1


def test_timer_heap_drained_in_portions_keeps_no_outdated_entries() -> None:
    timers = Timers()
    for number in random.Random(1).sample(range(1_000), 1_000):
        timers.set(f"k{number}", number)
    for first in range(0, 1_000, 10):
        keys, _ = timers.due(1_000, 10)
        assert keys == [f"k{number}" for number in range(first, first + 10)]
        for key in keys:
            timers.set(key, None)
        assert len(timers._heap) == len(timers)
