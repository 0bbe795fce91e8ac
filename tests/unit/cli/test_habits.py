"""What holds for every command: connection options after it, and units for times and sizes."""

import inspect
import json
import re

import click
import pytest
from click.shell_completion import BashComplete

from rivven.config.topic_settings import TOPIC_SETTINGS
from rivven.config.units import to_plain_number
from rivven_cli.connect_options import connection_options
from rivven_cli.main import cli, run
from rivven_cli.session import session_of
from rivven_cli.unit_options import DURATION_MS, Instant, Size, Time, convert_setting_units
from tests.unit.cli.command_tree import every_command

COMMANDS = {" ".join(path): command for path, command in every_command()}
FLAGS = [option.opts[0] for option in connection_options()]
A_TIME = re.compile(
    r"\b(time|timeout|duration|ms|secs|seconds|minutes|hours|days|ttl|within|interval|after)\b"
)
A_SIZE = re.compile(r"\b(size|bytes|throttle)\b")


def parsed(*words):
    """The context of the innermost command, as completion makes it: nothing runs, and nothing is required."""
    context = cli.make_context("rivven", list(words), resilient_parsing=True)
    words = list(words)
    while isinstance(context.command, click.Group) and (names := context.command.list_commands(context)):
        at = next((place for place, word in enumerate(words) if word in names), None)
        if at is None:
            break
        name, words = words[at], words[at + 1 :]
        command = context.command.get_command(context, name)
        context = command.make_context(name, list(words), parent=context, resilient_parsing=True)
    return context


def takes_a_session(command):
    return command.callback and "session" in inspect.signature(command.callback).parameters


@pytest.mark.medium
def test_every_command_that_connects_takes_the_connection_options_after_it():
    connecting = {path: command for path, command in COMMANDS.items() if takes_a_session(command)}
    assert len(connecting) > 100
    for path, command in connecting.items():
        flags = [flag for parameter in command.params for flag in parameter.opts]
        assert [flags.count(flag) for flag in FLAGS] == [1] * len(FLAGS), path
        assert session_of(parsed("--timeout", "3", *path.split())).timeout_s == 3, path
        assert session_of(parsed("--timeout", "3", *path.split(), "--timeout", "2m")).timeout_s == 120, path


def test_commands_own_option_overrides_the_global_connection_option():
    context = parsed("--admin-url", "https://a:1", "profile", "create", "p", "--admin-url", "https://b:1")
    assert (session_of(context).admin_url, context.params["admin_url"]) == ("https://a:1", "https://b:1")
    assert parsed("tls", "issue", "--profile", "client").params["profile"] == "client"


def test_connection_options_are_accepted_between_a_command_group_and_its_command():
    assert session_of(parsed("topic", "--bootstrap-server", "b:1", "list")).servers == "b:1"


def test_help_lists_connection_options_once_and_the_shell_completes_them(capsys):
    assert run(["--help"]) == 0
    everything = capsys.readouterr().out
    assert run(["topic", "list", "--help"]) == 0
    own = capsys.readouterr().out
    assert all(flag in everything and flag not in own for flag in FLAGS) and "connection options" in own
    offered = BashComplete(cli, {}, "rivven", "_RIVVEN_COMPLETE").get_completions(["topic", "list"], "--pro")
    assert [item.value for item in offered] == ["--profile"]


def test_every_option_for_a_time_or_a_size_takes_a_unit():
    seen = 0
    for path, command in COMMANDS.items():
        for option in command.params:
            if getattr(option, "is_flag", False) or isinstance(option.type, Instant):
                continue
            words = f"{' '.join(option.opts)} {option.metavar or ''}".lower().replace("_", " ")
            wanted = Time if A_TIME.search(words) else Size if A_SIZE.search(words) else None
            assert wanted is None or isinstance(option.type, wanted), f"{path} {option.opts[0]}"
            seen += wanted is not None
    assert seen > 100


@pytest.mark.parametrize(
    ("kind", "text", "expected"),
    [
        (Time("s"), "1.5", 1.5),
        (Time("s"), "7d", 604_800),
        (Time("s"), "250ms", 0.25),
        (Time("d", whole=True), "90", 90),
        (Time("d", whole=True), "2w", 14),
        (DURATION_MS, "1.1h", 3_960_000),
        (Size(1), "100", 100),
        (Size(1), "1GiB", 1 << 30),
        (Size(1), "10MiB/s", 10 << 20),
        (Time("s"), "1GiB", "write a time"),
        (Time("s"), "6M", "write a time"),
        (Time("s", 0, 60), "2m", "not in the range"),
        (Time("d", whole=True), "36h", "no whole multiple of 1d"),
        (DURATION_MS, "30", "write a time"),
        (Size(1), "7d", "write a size"),
        (Size(1, 8192), "1MiB", "8192"),
    ],
)
def test_cli_options_parse_amounts_with_units_and_refuse_invalid_ones(kind, text, expected):
    if isinstance(expected, str):
        with pytest.raises(click.BadParameter, match=expected):
            kind.convert(text, None, None)
    else:
        assert kind.convert(text, None, None) == expected


def test_every_setting_for_a_time_or_a_size_takes_a_unit():
    for name in TOPIC_SETTINGS:
        if name.endswith(".ms"):
            assert convert_setting_units({name: "7d"}) == {name: "604800000"}
        elif name.endswith((".bytes", ".rate")):
            assert convert_setting_units({name: "1GiB"}) == {name: "1073741824"}
        assert convert_setting_units({name: "-1"}) == {name: "-1"}
    assert to_plain_number("producer_byte_rate", "1MiB") == "1048576"
    assert to_plain_number("queued.max.messages.kbytes", "1MiB") == "1024"
    assert to_plain_number("retention.ms", "6M") == "6M", "it may mean months"


def test_version_flag_and_version_command_print_the_same_version(capsys):
    assert run(["--version"]) == run(["version"]) == run(["version", "-o", "json"]) == 0
    flag, command, facts = capsys.readouterr().out.split("\n", 2)
    assert flag == command == f"rivven {json.loads(facts)['version']}"


def test_source_checkout_prints_the_sample_config_and_the_systemd_unit(capsys):
    assert run(["config", "sample"]) == run(["config", "unit"]) == 0
    assert re.search(r"(?s)\nlisteners:.*\n\[Service\]", capsys.readouterr().out)
