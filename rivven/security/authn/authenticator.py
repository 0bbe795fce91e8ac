"""The objects of `rivven.identity.authenticator` under their released import path."""

from rivven.identity.authenticator import *  # noqa: F403
