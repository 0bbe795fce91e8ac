"""One parser reads every time, in all commands."""

import re
from datetime import UTC, datetime
from pathlib import Path
from zoneinfo import available_timezones

import click
import pytest

import rivven_cli
from rivven.config.timestamps import parse_timestamp
from rivven.config.units import parse_duration, to_plain_number
from rivven.errors import InvalidRequest
from rivven.http.admin.audit.audit_search import _format_time_bound
from rivven_cli.main import cli
from rivven_cli.unit_options import AuditMoment, Instant, Time, print_parsed_time, warn_of_empty_range

NOW = 1_800_000_000_000
NEW_YEAR = 1_767_225_600_000
AMBIGUOUS = ["1767225600", "2026010100", "202601010000", "20260101000000", "20261232040000", "26122026040000"]


def options(command=cli, path=""):
    yield from ((f"{path} {each.opts[0]}", each) for each in command.params)
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from options(command.get_command(context, name), f"{path} {name}")


@pytest.mark.parametrize(
    ("expected", "texts"),
    [
        (NOW, ["now", "NOW", "0s"]),
        (NOW - 5_400_000, ["90m", "1h30m", "1h 30m", "PT1H30M", "pt1.5h", "90 min", "90 minutes ago"]),
        (NOW - 172_800_500, ["2d500ms", "P2DT0.5S"]),
        (0, ["0", "3000w", "1960-01-01"]),
        (1000, ["1000", "@1"]),
        (99_999_999_999_999, ["99999999999999"]),
        (NEW_YEAR, ["1767225600000", "@1767225600", "2026-01-01", "2026-01-01T00:00:00Z", "20260101T000000"]),
        (NEW_YEAR, ["2026-01-01T01:00:00+01:00", "2026-01-01 01:00:00 +0100", "2026-01-01 00:00 utc"]),
        (NEW_YEAR, ["2026-01-01 09:00 Asia/Tokyo", "2026-01-01T09:00+09:00[Asia/Tokyo]"]),
    ],
)
def test_equivalent_time_spellings_parse_to_the_same_timestamp(expected, texts):
    assert [parse_timestamp(text, NOW) for text in texts] == [expected] * len(texts)


def test_abbreviation_that_names_a_time_zone_is_accepted_in_winter():
    if "CET" not in available_timezones():  # Debian 13 has moved such names.
        pytest.skip("tzdata-legacy is not installed")
    assert parse_timestamp("2026-01-01 01:00 CET", NOW) == NEW_YEAR


@pytest.mark.parametrize(
    "text",
    [
        *AMBIGUOUS,
        *["", "soon", "2026-13-01", "-5m", "٣m", "6M", "P1M", "P1Y", "PT", "1h30", "1m1h", "20260101"],
        *["1767225600s", "1767225600000ms", "1767225600.5", "1767225600000000"],
        *["2026-01-01 09:00 JST", "2026-07-01 09:00 CET", "2026-01-01T09:00+01:00[Asia/Tokyo]"],
        *["2026-03-29 02:30 Europe/Berlin", "2026-10-25 02:30 Europe/Berlin"],
    ],
)
def test_invalid_time_argument_is_refused(text):
    with pytest.raises(ValueError, match=r"write|written|leave"):
        parse_timestamp(text, NOW)


def test_cli_error_for_an_ambiguous_time_offers_each_interpretation_in_an_accepted_form():
    with pytest.raises(ValueError, match="ambiguous") as seconds:
        parse_timestamp("1767225600", NOW)
    forms = re.findall(r"\d{4}-\S+Z|@\d+", str(seconds.value))
    assert [parse_timestamp(form, NOW) for form in forms] == [1_767_225_600, NEW_YEAR, NEW_YEAR]
    with pytest.raises(ValueError, match=r"milliseconds it is 2612-.*date it is 2026-12-26T04:00:00Z"):
        parse_timestamp("20261226040000", NOW)


@pytest.mark.medium
def test_every_cli_time_option_parses_timestamps_alike():
    named = re.compile(r"\b(since|until|before|to-time|forget-after)$")
    found = {path: each for path, each in options() if named.search(path) or isinstance(each.type, Instant)}
    assert len(found) >= 14
    for path, option in found.items():
        assert isinstance(option.type, Instant), path
        is_audit = path.split()[0] in ("audit", "authz")
        expected = "2026-01-01T00:00:00.000Z" if is_audit else NEW_YEAR
        for text in ["@1767225600", "1767225600000", "2026-01-01 09:00 Asia/Tokyo"] + ["20260101"] * is_audit:
            assert option.type.convert(text, option, None) == expected, path
        for text in AMBIGUOUS + ["20260101"] * (not is_audit):
            with pytest.raises(click.BadParameter, match="ambiguous"):
                option.type.convert(text, option, None)


def test_every_cli_duration_option_is_parsed_alike():
    for path, option in options():
        assert option.metavar != "TIME" or isinstance(option.type, Time | Instant), path
        if isinstance(option.type, Time):
            seconds = 2 * max(1, round(parse_duration("s", f"1{option.type.unit}")))
            forms = f"{seconds}s", f"0h{seconds}s", f"PT{seconds}S"
            assert len({option.type.convert(form, option, None) for form in forms}) == 1, path
    assert to_plain_number("retention.ms", "1h30m") == to_plain_number("retention.ms", "PT90M") == "5400000"


def test_no_command_parses_a_time_by_itself():
    parsing = re.compile(
        r"fromisoformat\((?!str\(event)|strptime|click\.DateTime|\bparse_(duration|timestamp)\b"
    )
    files = Path(rivven_cli.__file__).parent.rglob("*.py")
    assert [file.name for file in files if parsing.search(file.read_text())] == ["unit_options.py"]


def test_cli_echoes_a_parsed_time_in_utc_and_warns_of_an_empty_range(capsys):
    print_parsed_time("--before", NEW_YEAR - 10**11, future="all goes")
    assert re.fullmatch(r"--before is 2022-10-31T14:13:20Z \(UTC\), \w+ ago\n", capsys.readouterr().err)
    print_parsed_time("--before", round(datetime.now(UTC).timestamp() * 1000) + 10**8, future="all goes")
    assert "in the future, so all goes" in capsys.readouterr().err
    assert Instant().convert("3600", None, None) == 3600
    assert "1970-01-01T00:00:03.600Z" in capsys.readouterr().err
    warn_of_empty_range(2, 1)
    assert "empty" in capsys.readouterr().err
    assert AuditMoment().convert("", None, None) == ""
    assert parse_timestamp("90d", 0, ahead=True) == 90 * 86_400_000


def test_audit_api_parses_its_time_bounds_like_the_cli():
    assert (
        _format_time_bound("2026-01-01T01:00:00+01:00", NOW)
        == _format_time_bound("20260101", NOW)
        == "2026-01-01T00:00:00.000Z"
    )
    assert [_format_time_bound(text, NOW) for text in ("", "2026-01")] == ["", "2026-01"]
    with pytest.raises(InvalidRequest, match="ambiguous"):
        _format_time_bound("1767225600", NOW)
