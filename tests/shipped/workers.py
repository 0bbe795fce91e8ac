"""Workers of the SDK against a shipped broker."""

import asyncio
import inspect
from contextlib import contextmanager

from rivven_client import TLS, Worker, sync
from rivven_client.client_thread import in_thread


def login_of(broker):
    way = broker.connection()
    return {
        "servers": way.bootstrap,
        "auth": (way.account.user, way.account.password),
        "tls": TLS(str(way.ca)),
    }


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
