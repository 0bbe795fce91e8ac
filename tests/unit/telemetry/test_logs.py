"""Structured logs: shape, levels, redaction (canary), and a reader that does not read."""

from __future__ import annotations

import io
import json
import logging
import threading
from collections.abc import Iterator

import pytest

from rivven.telemetry.log_levels import LEVELS
from rivven.telemetry.logs import (
    LINES_WAITING_MAX,
    ThreadedHandler,
    configure_logging,
    get_logger,
    recent_log,
)
from rivven.telemetry.recent_log_lines import RECENT_BYTES, RecentLines
from rivven.telemetry.redaction import (
    HIDDEN,
    TEXT_CHARACTERS_MAX,
    redact_configuration,
    redact_fields,
    redact_text,
)
from tests.unit.telemetry.secret_beginnings import BEGINNINGS

CANARY = "canary-93ab-do-not-log"


@pytest.fixture
def stream() -> Iterator[io.StringIO]:
    yield io.StringIO()
    root = logging.getLogger()
    for handler in list(root.handlers):
        if isinstance(handler, ThreadedHandler):
            root.removeHandler(handler)
            handler.close()
    LEVELS.configure(logging.WARNING)


def test_json_log_lines_hold_time_level_logger_event_and_fields(stream: io.StringIO) -> None:
    handler = configure_logging("json", "info", stream)
    log = get_logger("rivven.test", node=1).bind(listener="dev")
    log.debug("not at this level")
    log.info("listener ready", port=9092, name="näme\n")
    handler.close()
    (line,) = map(json.loads, stream.getvalue().splitlines())
    assert line.pop("time").endswith("Z")
    assert line == {
        "level": "info",
        "logger": "rivven.test",
        "event": "listener ready",
        "node": 1,
        "listener": "dev",
        "port": 9092,
        "name": "näme\n",
    }


def test_standard_library_log_events_get_the_same_structured_format(stream: io.StringIO) -> None:
    handler = configure_logging("json", "warning", stream)
    logging.getLogger("other").warning("%s is %d", "answer", 42)
    handler.close()
    line = json.loads(stream.getvalue())
    assert (line["logger"], line["level"], line["event"]) == ("other", "warning", "answer is 42")


def test_human_readable_log_escapes_characters_that_could_forge_a_line(stream: io.StringIO) -> None:
    handler = configure_logging("human", "debug", stream)
    get_logger("rivven.test").warning("topic a\n12:00:00.000 ERROR  forged", topic="x\x1b[31m")
    handler.close()
    (line,) = stream.getvalue().splitlines()
    assert "WARNING  rivven.test  topic a\\n12:00:00.000" in line
    assert line.endswith("topic=x\\x1b[31m")


@pytest.mark.parametrize("format_name", ["json", "human"])
def test_secrets_are_redacted_before_they_reach_the_log(stream: io.StringIO, format_name: str) -> None:
    handler = configure_logging(format_name, "debug", stream)
    log = get_logger("rivven.test", password=CANARY)
    log.info("user created", user="bob", salted_password=CANARY, nested={"client_secret": CANARY})
    log.info(f"sasl.password={CANARY}; connecting")
    log.info(f'parsed {{"password": "{CANARY} with spaces"}}')
    log.info(f"verifier $scram-sha-256$4096${CANARY}")
    log.info(f"-----BEGIN EC PRIVATE KEY-----\n{CANARY}\n-----END EC PRIVATE KEY-----")
    log.info(f"Authorization: Bearer {CANARY}")
    log.info(f"client-final c=biws,r=nonce,p={CANARY.replace('-', '')}=")
    try:
        raise ValueError(f"bad password={CANARY}")
    except ValueError:
        log.exception("refused")
    handler.close()
    text = stream.getvalue()
    assert text.count("rivven.test") == 8
    assert CANARY not in text
    assert CANARY.replace("-", "") not in text
    assert "bob" in text
    assert "ValueError" in text


def test_log_redaction_removes_an_api_tokens_secret_and_keeps_its_id() -> None:
    said = redact_text(
        "login with rvn_abcdefghijkl2345003aUlTJC7tjlCTQj2uNU3MFagCXG9LRKRcwGkBIDlf1xy0bY failed"
    )
    assert said == f"login with rvn_abcdefghijkl2345{HIDDEN} failed"
    assert redact_text("a token begins with rvn_") == "a token begins with rvn_"


def test_log_redaction_leaves_ordinary_text_unchanged_and_bounds_its_length() -> None:
    text = "topic orders created with 3 partitions by User:alice, c=1,r=2"
    assert redact_text(text) == text
    assert len(redact_text("x" * 100_000)) == TEXT_CHARACTERS_MAX + 3
    assert redact_fields({"topic": "t", "size": 3, "token": "abc"}) == {
        "topic": "t",
        "size": 3,
        "token": HIDDEN,
    }


@pytest.mark.parametrize("piece", BEGINNINGS)
def test_log_redaction_finds_a_secret_after_any_long_text(piece: str, monkeypatch) -> None:
    """A pattern that takes seconds for the longest text of a log would here outlast the test's time limit."""
    characters = 16 * TEXT_CHARACTERS_MAX
    monkeypatch.setattr("rivven.telemetry.redaction.TEXT_CHARACTERS_MAX", 2 * characters)
    redacted = redact_text(piece * (characters // len(piece)) + f" and then secret={CANARY}")
    assert redacted.endswith(HIDDEN)
    assert CANARY not in redacted


class StalledStream(io.StringIO):
    """A reader that stopped reading: write blocks until it is released."""

    def __init__(self) -> None:
        super().__init__()
        self.entered = threading.Event()
        self.released = threading.Event()

    def write(self, text: str) -> int:
        self.entered.set()
        self.released.wait(120)
        return super().write(text)


def test_stalled_log_reader_causes_dropped_lines_instead_of_memory_growth_or_blocking() -> None:
    stream = StalledStream()
    handler = ThreadedHandler(stream)
    handler.emit(logging.makeLogRecord({"msg": "first"}))
    assert stream.entered.wait(5)
    for number in range(LINES_WAITING_MAX + 25):
        handler.emit(logging.makeLogRecord({"msg": f"line {number}"}))
    assert handler.dropped == 25
    stream.released.set()
    handler.close()
    lines = stream.getvalue().splitlines()
    assert len(lines) == LINES_WAITING_MAX + 2
    assert lines[-1] == "25 log lines were dropped: standard error was not read"


def test_configuring_logging_again_replaces_the_handler(stream: io.StringIO) -> None:
    configure_logging("json", "info", io.StringIO())
    handler = configure_logging("json", "info", stream)
    get_logger("rivven.test").error("once")
    handler.close()
    assert len(stream.getvalue().splitlines()) == 1


def test_closed_log_stream_ends_the_log_writer_quietly() -> None:
    stream = io.StringIO()
    handler = ThreadedHandler(stream)
    stream.close()
    handler.emit(logging.makeLogRecord({"msg": "late"}))
    handler.close()
    assert handler.dropped == 0


def test_third_party_library_never_logs_at_debug_level(stream: io.StringIO) -> None:
    handler = configure_logging("json", "debug", stream)
    assert not logging.getLogger("a_library").isEnabledFor(logging.DEBUG)
    eager = logging.getLogger("an_eager_library")
    eager.setLevel(logging.DEBUG)
    eager.debug(CANARY)
    get_logger("rivven.test").debug("ours")
    handler.close()
    assert json.loads(stream.getvalue())["event"] == "ours"


@pytest.mark.parametrize("format_name", ["json", "human"])
def test_recent_log_buffer_has_no_message_text_from_library_logs_or_exceptions(
    stream: io.StringIO, format_name: str
) -> None:
    configure_logging(format_name, "info", stream)
    logging.getLogger("asyncio").error("Exception in callback append(%r)", CANARY)
    get_logger("rivven.test").warning(f"wrong proof (unknown delegation token {CANARY!r})")
    try:
        raise KeyError(CANARY) from ValueError(CANARY)
    except KeyError:
        get_logger("rivven.test").exception("failed")
    assert CANARY not in recent_log()
    for kept in ("asyncio", "KeyError < ", "test_recent_log_buffer", "caused by ValueError"):
        assert kept in recent_log()


def test_recent_log_buffer_is_bounded_and_a_debug_flood_evicts_no_other_severities() -> None:
    recent = RecentLines()
    for level, line in [
        (logging.ERROR, "first"),
        *[(logging.DEBUG, "é" * 4000)] * 100,
        (logging.INFO, "last"),
    ]:
        recent.add(logging.makeLogRecord({"name": "rivven", "levelno": level}), line, str)
    first, *flood, last = recent.text().encode().splitlines()
    assert (first, last, len(flood)) == (b"first", b"last", RECENT_BYTES // 8000)


def test_log_redaction_hides_credentials_in_urls_and_options() -> None:
    urls = [f"https://me:p@{CANARY}@host/", f"https://host/?{CANARY}", f"with url: /v1?a=1&key={CANARY}"]
    for text in [*urls, f"eyJhbGciOiJFUzI1NiJ9.e30.{CANARY}"]:
        assert CANARY not in redact_text(text)
    outputs = [{"options": {"any": CANARY}, "url": f"https://host/?a='{CANARY}'"}]
    assert CANARY not in str(redact_configuration({"outputs": outputs, "role_id": CANARY}))
    for text in ("surveyJanuaryResults.v1", "orders?x", "https://host/alice@acme"):
        assert redact_text(text) == text


def test_reference_in_an_error_stays_readable_and_a_value_does_not():
    for reference in ("file:/etc/rivven/secret", "file:secret-a", "env:RIVVEN_CLUSTER_SECRET"):
        line = f"cluster.secret: {reference}: No such file"
        assert redact_text(f"{line}, password: hunter2") == f"{line}, password: [hidden]"
    assert redact_text("secret: file:hunter2 was typed") == "secret: [hidden] was typed"


def test_secret_that_was_typed_in_place_of_its_reference_is_hidden():
    for scheme in "env", "file":
        assert "hunter2" not in redact_text(f"cluster.accepted_secret: {scheme}:q7/hunter2+U0=: not found")
