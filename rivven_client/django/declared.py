"""Finds the Task that a job names.

Whoever may write to a queue chooses that name. So it is only compared with the Tasks that are already loaded:
nothing is imported or evaluated because of it. The settings alone say which modules are imported.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module

from django.tasks import Task
from django.utils.module_loading import autodiscover_modules


class UndeclaredTask(LookupError):
    """The failure of a job whose task this worker lacks. It is retried, as a newer worker may have it."""


def import_tasks(modules: Sequence[str]) -> None:
    """Imports the module `tasks` of each installed app, and `modules`."""
    autodiscover_modules("tasks")
    for name in modules:
        import_module(name)


def declared_task(path: str) -> Task | None:
    """Returns the Task with this `module_path`, if the module of its function is loaded and holds it."""
    module = sys.modules.get(path.rpartition(".")[0])
    if module is None:
        return None
    # `vars`, `getattr` and `isinstance` would wake lazy modules and objects.
    try:
        values = list(object.__getattribute__(module, "__dict__").values())
    except AttributeError:
        return None
    for value in values:
        if issubclass(type(value), Task) and value.module_path == path:
            return value
    return None
