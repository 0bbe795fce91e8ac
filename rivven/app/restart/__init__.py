"""Finds out beside a running broker whether it would start again.

`app.start_check`, `app.restart_key_check` and `app.subprocess_call` belong to this, but must keep their
paths. A running broker starts them by name in a new process, also after a newer version was installed.
"""
