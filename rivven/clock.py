"""Time as a parameter: the `Clock` seam, which keys share with the broker."""

from rivven_keys.clock import *  # noqa: F403
