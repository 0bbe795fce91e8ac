"""Shows what a change would destroy or skip. `rivven_shared.effects` decides what that is."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence

from rivven_cli.output import confirm, warn
from rivven_shared.effects.effect import Effect


def warn_of_effects(effects: Sequence[Effect]) -> None:
    """Prints each effect to standard error. Call it before the question, and in a dry run."""
    for effect in effects:
        warn(f"warning: {effect.text}")


def confirm_effects(effects: Sequence[Effect], question: str, yes: bool) -> None:
    """Warns of the effects, and asks a person at a terminal unless they concern no present record.

    This is for commands that scripts may run without --yes: they get the warnings, and go on.
    """
    warn_of_effects(effects)
    if any(effect.records != 0 for effect in effects) and sys.stdin.isatty() and sys.stderr.isatty():
        confirm(question, yes)


def will_ask(yes: bool) -> bool:
    """Whether `confirm` will put its question. Nobody should be asked about a change that is then refused."""
    return not yes and sys.stdin.isatty()


def change_each(
    names: Sequence[str], change: Callable[[str], object], report: Callable[[list[str]], None]
) -> None:
    """Changes the targets in turn. If that ends early, `report` first gets those that are done, if any."""
    done: list[str] = []
    try:
        for name in names:
            change(name)
            done.append(name)
    finally:
        if done and len(done) < len(names):
            report(done)
