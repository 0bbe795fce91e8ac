"""Workers of the SDK against a shipped broker."""

import asyncio
import inspect
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from rivven_client import Worker, sync
from rivven_client.client_thread import in_thread


def login_of(broker):
    return broker.connection().sdk()


def scram_login_of(broker):
    """A login whose parts a test can replace, or write into a program's source."""
    return broker.connection().with_mechanism("SCRAM-SHA-256").sdk()


@contextmanager
def working(name, handler, **options):
    if inspect.iscoroutinefunction(handler):
        worker = Worker(name, group=name, handler=handler, **options)
        ended = in_thread(lambda: asyncio.run(worker.run()))
    else:
        worker = sync.Worker(name, group=name, handler=handler, **options)
        ended = in_thread(worker.run)
    try:
        yield worker
    finally:
        worker.stop()
        ended.result(60)


def with_threads(*topics, **options):
    worker = sync.Worker(*topics, **options)
    return worker, worker.run


def with_asyncio(*topics, handler, **options):
    threads = ThreadPoolExecutor(32)

    async def handle(job):
        await asyncio.wrap_future(threads.submit(handler, job))

    worker = Worker(*topics, handler=handle, **options)
    return worker, lambda **how: asyncio.run(worker.run(**how))


both = pytest.mark.parametrize("kind", [with_threads, with_asyncio])
