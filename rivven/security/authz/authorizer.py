"""The objects of `rivven.rights.authorizer` under their released import path."""

from rivven.rights.authorizer import *  # noqa: F403
