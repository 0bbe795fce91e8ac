"""A probe is a request that shows whether it was allowed, and changes nothing that another depends on."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from tests.generated.access.sessions import Session


@dataclass(frozen=True, eq=False)
class Probe:
    key: str
    """The API or the route."""
    needs: str
    """The rights that it takes, as `model.parse_needs` reads them. `{name}` is what it is aimed at."""
    send: Callable[[Session, dict, Random], tuple[bool, object]]
    """Takes the ids of a name. Returns whether the request was allowed, and the answer."""
    in_root: bool = True
    in_tenant: bool = True


def also(condition, needs):
    """Adds a condition to each alternative."""
    return " | ".join(f"{alternative} & {condition}" for alternative in needs.split(" | "))


def on_cluster_or(operation, resource, on_cluster=""):
    """A right on the cluster covers a resource, unless that has a denial."""
    right = f"{operation} {resource}"
    needs = f"{right} | {on_cluster or operation} cluster & undenied {right}"
    return f"{needs} & in-scope {right}" if operation == "delete" else needs
