"""Finds the Task that a job names.

Whoever may write to a queue chooses that name. So it is only compared with the Tasks that are already loaded:
nothing is imported or evaluated because of it. The settings alone say which modules are imported.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from inspect import unwrap

from django.tasks import Task
from django.tasks.exceptions import InvalidTask
from django.utils.module_loading import autodiscover_modules


class UndeclaredTask(LookupError):
    """The failure of a job whose task this worker lacks. It is retried, as a newer worker may have it."""


def import_tasks(modules: Sequence[str]) -> None:
    """Imports the module `tasks` of each installed app, and `modules`."""
    autodiscover_modules("tasks")
    for name in modules:
        import_module(name)


def declared_task(path: str) -> Task | None:
    """Returns the Task with this `module_path`, if the module of its function is loaded and holds it.

    Raises InvalidTask if the module holds different tasks with that path.
    """
    module = sys.modules.get(path.rpartition(".")[0])
    if module is None:
        return None
    # `vars`, `getattr` and `isinstance` would wake lazy modules and objects.
    try:
        values = list(object.__getattribute__(module, "__dict__").values())
    except AttributeError:
        return None
    found = [value for value in values if issubclass(type(value), Task) and value.module_path == path]
    if not found:
        return None
    for other in found[1:]:
        _check_same(found[0], other)
    return found[0]


def check_declared(task: Task) -> None:
    """Raises InvalidTask unless a worker would run this very task for a job with its name."""
    declared = declared_task(task.module_path)
    if declared is None:
        raise InvalidTask(f"no worker could find {task.module_path}: put @task on the function itself")
    _check_same(declared, task)


def _check_same(one: Task, other: Task) -> None:
    same_function = one.func is other.func or _differ_by_a_reload(one, other)
    if not same_function or one.takes_context != other.takes_context:
        raise InvalidTask(
            f"two different tasks have the name {one.module_path}, so a worker could run the wrong one: "
            "define each with a `def` and a name of its own"
        )


def _differ_by_a_reload(one: Task, other: Task) -> bool:
    """Whether two tasks come from the same definition, in two loads of its module.

    Each load makes new, equal code objects. Two wrappers of one function, or two closures, share theirs.
    """
    one_code = getattr(unwrap(one.func), "__code__", None)
    other_code = getattr(unwrap(other.func), "__code__", None)
    loaded_twice = one_code is not other_code and one_code == other_code
    return loaded_twice and one.func.__code__ == other.func.__code__
