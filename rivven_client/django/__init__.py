"""A backend for `django.tasks` on work queues, and the app with its worker. Needs the extra `django`.

`backend` queues tasks and reads their results, `commit_sends` holds them until a commit, and `worker` runs
them. What backend and worker both need is in `options` (the settings), `clients` (the connections),
`task_lookup` (the tasks) and `serialization` (the formats).
"""

from rivven_shared.extras import CLIENT_PACKAGES, importing

with importing("django", CLIENT_PACKAGES):
    import django.tasks  # noqa: F401 - it also registers the system check of backends

from rivven_client.django.backend import RivvenBackend
from rivven_client.django.task_lookup import UndeclaredTask

__all__ = ["RivvenBackend", "UndeclaredTask"]
