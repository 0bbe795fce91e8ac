"""Re-exports the `Clock` interface, through which the broker and the key service read the time."""

from rivven_shared.clock import *  # noqa: F403
