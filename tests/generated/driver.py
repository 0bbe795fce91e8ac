"""Plays generated histories: weighted steps on a system, with a check after each.

A history is a list of numbers. Each seeds the choices of one step, so a history with steps left out can still
be played. `play` derives the numbers from a seed. `search` lets Hypothesis choose them, and shrink a failure.

CI uses `play`. Hypothesis mixes constants of the source into its examples, so its seeds would give other
histories after an unrelated edit, and on the release with which a test is compared.
"""

from __future__ import annotations

import inspect
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from random import Random

from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

_NUMBERS = 1 << 32
_LENGTHS_MAX = 10
"""How many times its usual length a history may have before it counts as incomplete."""


class Impossible(Exception):
    """Raised by a step that has nothing to act on, before it notes or changes anything."""


def step(weight: float = 1):
    """Makes a method of a `Scenario` a step. It is chosen in proportion to its weight."""

    def marked(method):
        method.step_weight = weight
        return method

    return marked


class Scenario(ABC):
    """A system, its model, and the steps that change both. All choices must come from `random`."""

    def __init__(self) -> None:
        self.random = Random(0)
        self.history: list[str] = []
        self.taken: set[str] = set()

    @abstractmethod
    def check(self) -> None:
        """Compares the system with the model, before the first step and after each."""

    def finish(self) -> None:  # noqa: B027 - a scenario may need none
        """Runs after the last step, for what can be checked only once, such as a restore."""

    def lacking(self) -> set[str]:
        """What has yet to happen for `play_until_complete`. By default, these are the steps not taken."""
        return _weights(self).keys() - self.taken

    def note(self, text: str) -> None:
        """Adds to the history. Call it before acting, so that the history has an action that fails."""
        self.history.append(f"      {text}")

    def pick[Item](self, items: Iterable[Item]) -> Item:
        """One of the items. Without any, another step is taken."""
        # The order of a set differs between processes.
        ordered = sorted(items) if isinstance(items, set | frozenset) else list(items)
        if not ordered:
            raise Impossible
        return self.random.choice(ordered)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def require(self, condition: object) -> None:
        """Takes another step unless the condition holds."""
        if not condition:
            raise Impossible


def play(scenario: Scenario, seed: int, steps: int) -> None:
    """Plays the history of a seed, which should come from tests/seeds.py."""
    random = Random(seed)
    with _naming(seed):
        replay(scenario, [random.randrange(_NUMBERS) for _ in range(steps)])


def play_until_complete(scenario: Scenario, seed: int, steps: int) -> None:
    """Like `play`, but goes on while the scenario lacks something. So no seed can pass on nothing."""

    def numbers() -> Iterator[int]:
        random = Random(seed)
        for position in range(steps * _LENGTHS_MAX):
            if position >= steps and not scenario.lacking():
                return
            yield random.randrange(_NUMBERS)
        assert not scenario.lacking(), f"the history lacks {sorted(scenario.lacking())}"

    with _naming(seed):
        replay(scenario, numbers())


@contextmanager
def _naming(seed: int) -> Iterator[None]:
    try:
        yield
    except BaseException as failure:
        failure.add_note(f"To play it again: RIVVEN_SEEDS={seed}+1")
        raise


def search(opened: Callable[[], AbstractContextManager[Scenario]], steps: int, histories: int) -> None:
    """Plays histories of Hypothesis, each on a new scenario, and fails with the shortest that it finds."""

    @settings(
        max_examples=histories,
        database=None,
        phases=[Phase.generate, Phase.shrink],
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
    )
    @given(st.lists(st.integers(0, _NUMBERS), min_size=steps, max_size=steps))
    def holds(numbers):
        with opened() as scenario:
            replay(scenario, numbers)

    holds()


def replay(scenario: Scenario, numbers: Iterable[int]) -> None:
    """Takes a step for each number but 0, to which Hypothesis shrinks a needless one."""
    try:
        scenario.check()
        for position, number in enumerate(filter(None, numbers), start=1):
            scenario.random.seed(number)
            _take_step(scenario, position)
            scenario.check()
        scenario.history.append("      (the end)")
        scenario.finish()
    except BaseException as failure:  # A timeout of pytest is no `Exception`.
        failure.add_note("\n".join(["The history:", *scenario.history]))
        raise


def _weights(scenario: Scenario) -> dict[str, float]:
    members = inspect.getmembers(type(scenario), lambda member: getattr(member, "step_weight", 0))
    return {name: member.step_weight for name, member in members}


def _take_step(scenario: Scenario, position: int) -> None:
    weights = _weights(scenario)
    while weights:
        [name] = scenario.random.choices(list(weights), list(weights.values()))
        heading = f"{position:3} {name}"
        scenario.history.append(heading)
        try:
            getattr(scenario, name)()
        except Impossible:
            assert scenario.history[-1] == heading, f"{name} gave up after it had acted"
            scenario.history.pop()
            del weights[name]
        else:
            scenario.taken.add(name)
            return
    raise AssertionError("no step is possible")
