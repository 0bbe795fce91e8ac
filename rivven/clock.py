"""Time as a parameter: the `Clock` seam, which keys share with the broker."""

from rivven_shared.clock import *  # noqa: F403
