"""The objects of `rivven_keys.provider` under their released import path."""

from rivven_keys.provider import *  # noqa: F403
