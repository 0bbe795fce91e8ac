"""The tasks that `cases.py` queues."""

import asyncio
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import wraps
from pathlib import Path

from django.db import connection
from django.tasks import task
from django.utils.functional import SimpleLazyObject

from rivven_client import Reject

RUNS = []
HOOKS = {}
"""Functions that a case wants called inside a task, by name."""

lazy = SimpleLazyObject(lambda: RUNS.append("a lazy object"))


def __getattr__(name):
    if name == "on_demand":
        RUNS.append("a lazy attribute")
    raise AttributeError(name)


def undeclared(*_):
    RUNS.append("an undeclared function")


@task
def add(a, b=0):
    RUNS.append((a, b))
    return a + b


@task(queue_name="mail")
async def shout(text):
    await asyncio.sleep(0)
    return text.upper()


@task(takes_context=True)
def succeed_at(context, attempt):
    RUNS.append(context.attempt)
    if context.attempt < attempt:
        raise LookupError("not yet")
    return context.task_result.id


def with_arguments(function, **fixed):
    """An ordinary decorator, whose wrapper takes the name of `function`."""

    @wraps(function)
    def wrapper(*args):
        return function(*args, **fixed)

    return wrapper


@task
@with_arguments
async def async_under_a_decorator():
    RUNS.append("async")


@task
@with_arguments
def generator_under_a_decorator():
    yield RUNS.append("generator")


@task
def echo(value):
    return value


@task
async def exit_async():
    sys.exit(3)


@task
def reject():
    RUNS.append("rejected")
    raise Reject("never")


@task
def hook(name):
    RUNS.append(name)
    return HOOKS[name]()


@task
def wait_for_file(name):
    Path(f"{name}.started").touch()
    while not Path(name).exists():
        time.sleep(0.05)
    return name


@task
def wait_in_a_pool(name):
    with ThreadPoolExecutor() as pool:
        return pool.submit(wait_for_file.func, name).result()


@task
async def await_file(name):
    return await asyncio.to_thread(wait_for_file.func, name)


@task
def query_and_break_the_connection():
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1")
    RUNS.append("queried")
    connection.connection.close()  # as a server does that restarts
