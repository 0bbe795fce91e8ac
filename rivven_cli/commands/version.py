"""`rivven version`: prints the version of Rivven."""

from __future__ import annotations

import click

from rivven_cli.output import output_option, report_done


@click.command()
@output_option
def version(output: str) -> None:
    """Print the version of this command. JSON and YAML add those of Python and the engine."""
    import platform
    from importlib import metadata

    from rivven import __version__

    engine = next((found.version for found in metadata.distributions(name="rivven-raft")), None)
    facts = {"version": __version__, "python": platform.python_version(), "engine": engine}
    report_done(output, f"rivven {__version__}", facts)
