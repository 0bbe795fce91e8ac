"""The driver of generated tests, on a stack that loses what exceeds its room."""

from collections import deque
from contextlib import nullcontext

import pytest

from tests.generated.driver import Scenario, play, play_until_complete, search, step


class Stacking(Scenario):
    def __init__(self, room=None):
        super().__init__()
        self.stack, self.model = deque(maxlen=room), []
        self.finished = False

    @step(3)
    def push(self):
        item = self.pick({"a", "b", "c"})
        self.note(item)
        self.stack.append(item)
        self.model.append(item)

    @step()
    def pop(self):
        self.require(self.model)
        assert self.stack.pop() == self.model.pop()

    def check(self):
        assert list(self.stack) == self.model

    def finish(self):
        self.finished = True


def history_of(seed):
    scenario = Stacking()
    play(scenario, seed, 400)
    assert scenario.finished
    return "\n".join(scenario.history)


def test_seed_decides_the_history():
    assert history_of(1) == history_of(1) != history_of(2)


def test_steps_are_taken_by_weight():
    history = history_of(0)
    assert history.count("push") + history.count("pop") == 400
    assert 70 < history.count("pop") < 130


def test_failure_ends_the_history_at_once_and_names_it_with_its_seed():
    scenario = Stacking(room=2)
    with pytest.raises(AssertionError) as failure:
        play(scenario, 7, 100)
    history, seed = failure.value.__notes__
    assert history.count("push") - history.count("pop") == 3
    assert seed.endswith("RIVVEN_SEEDS=7+1")
    assert not scenario.finished


def test_history_goes_on_until_each_step_has_run_and_fails_if_one_never_can():
    class Stuck(Stacking):
        @step()
        def pop(self):
            self.require(False)

    scenario = Stacking()
    play_until_complete(scenario, 0, 1)
    assert scenario.taken == {"push", "pop"} and scenario.finished
    with pytest.raises(AssertionError, match=r"lacks \['pop'\]"):
        play_until_complete(Stuck(), 0, 1)


def test_step_may_not_give_up_after_it_has_acted():
    class Halfway(Stacking):
        @step(100)
        def push(self):
            self.note("began")
            self.pick([])

    with pytest.raises(AssertionError, match="push gave up"):
        play(Halfway(), 0, 1)


@pytest.mark.medium
def test_search_shrinks_a_failure_to_the_steps_that_it_needs():
    with pytest.raises(AssertionError) as failure:
        search(lambda: nullcontext(Stacking(room=1)), steps=8, histories=50)
    history = failure.value.__notes__[0]
    assert (history.count("push"), history.count("pop")) == (2, 0)
