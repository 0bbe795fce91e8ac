"""`rivven cluster alter`: changes dynamic broker settings, among them the defaults of topics."""

from __future__ import annotations

import click

from rivven_cli.effects import confirm_effects, warn_of_effects
from rivven_cli.name_value_pairs import parse_name_values
from rivven_cli.output import dry_run_option, output_option, report_done, report_dry_run, warn, yes_option
from rivven_cli.session import CliSession, pass_session
from rivven_client.admin import rest
from rivven_shared.effects.effect import Effect


@click.command("alter")
@click.option(
    "--set",
    "settings",
    multiple=True,
    metavar="NAME=VALUE",
    help="Set a broker setting, such as log.retention.ms=3d; repeatable.",
)
@click.option(
    "--unset", "removed", multiple=True, metavar="NAME", help="Return to the configured value; repeatable."
)
@yes_option
@dry_run_option
@output_option
@pass_session
def alter(
    session: CliSession,
    settings: tuple[str, ...],
    removed: tuple[str, ...],
    yes: bool,
    dry_run: bool,
    output: str,
) -> None:
    """Change broker settings on all nodes, without a restart.

    It warns of topics that would keep fewer records. On a terminal, it then asks before any are lost.
    """
    values = parse_name_values(settings, "--set")
    if both := values.keys() & set(removed):
        raise click.UsageError(f"{min(both)} is given to both --set and --unset.")
    if not values and not removed:
        raise click.UsageError("Nothing to change: give --set or --unset.")
    changes: dict[str, str | None] = {**values, **dict.fromkeys(removed)}
    body, names = {"settings": changes}, ", ".join(changes)
    tried = rest.change_broker_settings(session.admin.dry_run(), body=body)
    for name in tried["hidden"]:
        warn(f"warning: a node has its own dynamic value of {name}, which stays in force there")
    effects = [
        Effect(each["target"], each["kind"], each["records"], each["text"]) for each in tried["effects"]
    ]
    facts = {"set": values, "unset": list(removed)}
    if dry_run:
        warn_of_effects(effects)
        report_dry_run(output, f"change {names}", {**facts, **tried})
        return
    confirm_effects(effects, f"Change {names}?", yes)
    changed = rest.change_broker_settings(session.admin, body=body)
    report_done(output, f"changed {names}", {**facts, **changed})
