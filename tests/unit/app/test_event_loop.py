"""Which event loop is taken, and what is said when the one that is asked for is not there."""

from __future__ import annotations

import asyncio
import sys

import pytest

from rivven.app.event_loop import VARIABLE, loop_factory
from rivven.core.start_failures import ExitCode, StartFailed


def module_of(environment: dict[str, str]) -> str:
    loop = loop_factory(environment)()
    loop.close()
    return type(loop).__module__.partition(".")[0]


def test_event_loop_is_uvloop_when_installed_and_asyncio_on_request() -> None:
    pytest.importorskip("uvloop", reason="no wheel of uvloop for this Python")
    assert module_of({}) == module_of({VARIABLE: ""}) == module_of({VARIABLE: "UVLoop"}) == "uvloop"
    assert module_of({VARIABLE: "asyncio"}) == "asyncio"


def test_event_loop_falls_back_to_asyncio_without_uvloop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "uvloop", None)
    assert loop_factory({}) is asyncio.new_event_loop
    with pytest.raises(StartFailed, match="uvloop cannot be imported") as caught:
        loop_factory({VARIABLE: "uvloop"})
    assert caught.value.exit_code is ExitCode.CONFIG
    assert "pip install uvloop, or unset" in caught.value.hint


def test_unknown_event_loop_name_is_refused_with_the_valid_choices() -> None:
    with pytest.raises(StartFailed, match="there is no event loop 'trio'") as caught:
        loop_factory({VARIABLE: "trio"})
    assert caught.value.exit_code is ExitCode.CONFIG
    assert "asyncio or uvloop" in caught.value.hint


def test_a_tls_write_to_a_closed_connection_is_not_logged_as_a_fault(
    caplog: pytest.LogCaptureFixture,
) -> None:
    pytest.importorskip("uvloop", reason="no wheel of uvloop for this Python")
    loop = loop_factory({})()
    for text in ("unable to perform operation on <TCPTransport>; the handler is closed", "another fault"):
        loop.call_exception_handler(
            {"message": "Fatal error on SSL protocol", "exception": RuntimeError(text)}
        )
    loop.close()
    assert [str(each.exc_info[1]) for each in caplog.records if each.exc_info] == ["another fault"]
