"""`rivven config`: check, show, defaults, sample, unit."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from rivven_cli.data_directory import has_data, load_config, load_config_and_data_dir, with_found_data_dir
from rivven_cli.exits import CommandFailed, Exit, print_error
from rivven_cli.output import output_option, show_one, warn

if TYPE_CHECKING:
    from rivven.config.models import Config

SAMPLE_FILE, UNIT_FILE = "config/production.yaml", "deploy/rivven.service"

_file = click.argument("file", required=False, type=click.Path(path_type=Path, dir_okay=False))
_dev = click.option("--dev", is_flag=True, help="Start from the development profile.")


@click.group()
def config() -> None:
    """Check and show configuration."""


@config.command("check")
@_file
@_dev
@click.option("--keys-only", is_flag=True, help="Do not read the files that the configuration names.")
@output_option
def check(file: Path | None, dev: bool, keys_only: bool, output: str) -> None:
    """Check FILE with the RIVVEN_* variables as `rivven server` would, without starting anything.

    Certificates, users, roles, policies and all other files that it names are read too, and its plug-ins are
    loaded. For Kafka's server.properties, it says what to write for each line.
    """
    from rivven.config.start_warnings import start_warnings

    if file is not None and file.suffix == ".properties":
        _advise_on_properties(file)
    loaded = load_config(file, dev)
    started = loaded
    if not keys_only:
        started = loaded if has_data(loaded.data_dir) else load_config_and_data_dir(file, None, dev=dev)
        _warn_about_plugins(started)
        _check_start(started)
    for warning in (*loaded.authorization.warnings(), *start_warnings(loaded), *_unused_values(started)):
        warn(warning)
    facts = {
        "valid": True,
        "listeners": [f"{listener.protocol}://{listener.bind}" for listener in loaded.listeners],
    }
    if loaded.insecure_warning:
        facts["warning"] = loaded.insecure_warning
    show_one(output, facts)


@config.command("describe")
@_file
@_dev
@output_option
def describe(file: Path | None, dev: bool, output: str) -> None:
    """Show the effective configuration: FILE, RIVVEN_* variables and defaults.

    Secrets are shown as references. It warns of values that dynamic settings override.
    """
    from rivven.app.plugin_uses import describe_configuration

    loaded = load_config(file, dev)
    data = describe_configuration(loaded)
    if output == "table":
        for key, value in _flatten_config(data):
            click.echo(f"{key} = {value}")
    else:
        show_one(output, data)
    for warning in _unused_values(with_found_data_dir(loaded, file)):
        warn(warning)


@config.command("defaults")
@output_option
def defaults(output: str) -> None:
    """Print every key and Kafka setting with its default; the table form is a commented YAML file."""
    from rivven.config.documentation import default_file, default_values

    if output == "table":
        click.echo(default_file(), nl=False)
    else:
        show_one(output, default_values())


@config.command("sample")
@output_option
def sample(output: str) -> None:
    """Print a commented sample configuration for a server."""
    _print_file(SAMPLE_FILE, output)


@config.command("unit")
@output_option
def unit(output: str) -> None:
    """Print the systemd unit."""
    _print_file(UNIT_FILE, output)


def read_bundled_file(name: str) -> str:
    """Reads a bundled file, which lies inside `rivven_cli` in a wheel and beside it in a checkout."""
    package = Path(__file__).parents[1]
    file = package / name if (package / name).exists() else package.parent / name
    return file.read_text(encoding="utf-8")


def _print_file(name: str, output: str) -> None:
    text = read_bundled_file(name)
    if output == "table":
        click.echo(text, nl=False)
    else:
        show_one(output, {"name": Path(name).name, "text": text})


def _advise_on_properties(file: Path) -> None:
    """If the file is a Kafka properties file, prints advice for each setting and raises CommandFailed."""
    from rivven.config.broker_settings import BROKER_SETTINGS
    from rivven.config.server_properties import unknown_setting_advice
    from rivven.text import visible
    from rivven_client.profile import read_text
    from rivven_client.properties import properties

    try:
        found = list(properties(read_text(file, otherwise="latin-1")))
    except ValueError:
        return  # The reader of YAML says what is wrong.
    if not any("." in each.name for each in found):  # Rivven's top-level keys have no dot.
        return
    for line, name, _ in found:
        advice = "put it under broker:" if name in BROKER_SETTINGS else unknown_setting_advice(name)
        click.echo(visible(f"rivven: {file}:{line}: {name}: {advice}"), err=True)
    hint = "write a YAML file with the lines above; `rivven config defaults` prints one to begin with"
    raise CommandFailed(f"{file} is in Kafka's format, which the broker does not read", hint, Exit.CONFIG)


def _unused_values(loaded: Config) -> list[str]:
    from rivven.app.dynamic_settings import hidden_values_on_disk
    from rivven.config.ignored_variables import ignored_variable_warnings

    return [*ignored_variable_warnings(loaded, os.environ), *hidden_values_on_disk(loaded)]


def _warn_about_plugins(loaded: Config) -> None:
    from rivven.app.plugin_uses import lookup_warnings, plugin_warnings
    from rivven.core.plugin_lookup import installed_plugins

    for warning in (*plugin_warnings(loaded, installed_plugins()), *lookup_warnings(loaded)):
        warn(warning)


def _check_start(loaded: Config) -> None:
    from rivven.app.start_check import start_problems

    *others, last = [None, *start_problems(loaded)]
    for failure in others:
        if failure is not None:
            print_error(f"rivven: {failure.reason}")
    if last is not None:
        raise CommandFailed(last.reason, last.hint, Exit.CONFIG)


def _flatten_config(value: Any, path: str = "") -> list[tuple[str, str]]:
    """Turns a nested configuration into rows of a dotted key and its value as text."""
    # An empty mapping or list still gets a row, with an empty value, so that its key is shown.
    if isinstance(value, dict) and value:
        return [
            row
            for key, inner in value.items()
            for row in _flatten_config(inner, f"{path}.{key}" if path else str(key))
        ]
    if isinstance(value, list) and value and isinstance(value[0], dict):
        return [
            row for index, inner in enumerate(value) for row in _flatten_config(inner, f"{path}[{index}]")
        ]
    if isinstance(value, bool):  # Spelled as in YAML, not as in Python.
        return [(path, "true" if value else "false")]
    if isinstance(value, list):
        return [(path, ", ".join(map(str, value)))]
    return [(path, "" if value is None or value == {} else str(value))]
