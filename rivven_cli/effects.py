"""Shows what a change would destroy or skip. `rivven_shared.effects` decides what that is."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from rivven_cli.output import confirm, warn
from rivven_shared.effects.effect import Effect


def warn_of_effects(effects: Sequence[Effect]) -> None:
    """Prints each effect to standard error. Call it before the question, and in a dry run."""
    for effect in effects:
        warn(f"warning: {effect.text}")


def confirm_effects(effects: Sequence[Effect], question: str, yes: bool) -> None:
    """Warns of the effects, and asks a person at a terminal if there are any.

    This is for commands that scripts may run without --yes: they get the warnings, and go on.
    """
    warn_of_effects(effects)
    if effects and sys.stdin.isatty() and sys.stderr.isatty():
        confirm(question, yes)
