"""Whether a process pool is broken, told by its public interface alone."""

import multiprocessing
import os
import signal
from concurrent.futures import ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool

import pytest

from rivven_client.taskiq.pool import WatchedPool
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
def pool():
    """Its processes ignore SIGTERM, as those of `taskiq worker` do."""
    spawning = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(2, spawning, signal.signal, (signal.SIGTERM, signal.SIG_IGN)) as made:
        try:
            yield made
        finally:
            WatchedPool(made).kill_processes()


def test_pool_is_not_broken_by_a_task_that_raises_the_error_of_its_own_pool(pool):
    watched = WatchedPool(pool)
    raises = "from concurrent.futures.process import BrokenProcessPool; raise BrokenProcessPool"
    assert isinstance(watched.submit(exec, raises, {}).exception(60), BrokenProcessPool)
    assert watched.submit(int, "7").result(60) == 7
    assert not watched.is_broken


def test_stop_iteration_in_a_process_becomes_an_error_that_asyncio_can_carry(pool):
    assert isinstance(WatchedPool(pool).submit(next, iter([])).exception(60), RuntimeError)


def test_pool_whose_idle_process_has_died_is_broken_for_a_later_worker_too(pool):
    process = WatchedPool(pool).submit(os.getpid).result(60)
    os.kill(process, signal.SIGKILL)
    later = WatchedPool(pool)
    until(lambda: later.is_broken)
    with pytest.raises(BrokenProcessPool):
        later.submit(int)


def test_broken_pool_has_its_processes_killed_but_no_other_child(pool):
    watched, earlier = WatchedPool(pool), set(multiprocessing.active_children())
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as other:
        stranger = other.submit(os.getpid).result(60)
        watched.submit(signal.pause)
        watched.submit(os._exit, 1)
        until(lambda: watched.is_broken)
        watched.kill_processes()
        until(lambda: [each.pid for each in set(multiprocessing.active_children()) - earlier] == [stranger])
        assert other.submit(os.getpid).result(60) == stranger
