"""Lines get the journal's priorities only on the stream that systemd has connected."""

from __future__ import annotations

import logging
import os

import pytest

from rivven.telemetry.logs import HumanFormatter, ThreadedHandler


@pytest.mark.parametrize("connected", [True, False])
def test_every_line_of_a_log_event_has_its_systemd_journal_priority(tmp_path, monkeypatch, connected):
    with (tmp_path / "log").open("w") as stream:
        found = os.fstat(stream.fileno())
        monkeypatch.setenv("JOURNAL_STREAM", f"{found.st_dev}:{found.st_ino + (not connected)}")
        handler = ThreadedHandler(stream)
        handler.setFormatter(HumanFormatter())
        for level in ("DEBUG", "INFO", "WARNING", "ERROR"):
            trace = (ValueError, ValueError("why"), None) if level == "ERROR" else None
            handler.emit(
                logging.makeLogRecord({"name": "rivven", "levelname": level, "msg": "<0>", "exc_info": trace})
            )
        handler.close()
    lines = (tmp_path / "log").read_text().splitlines()
    assert len(lines) == 5 and "<" not in handler.recent.text()[:1]
    assert [line[:3] for line in lines if line[0] == "<"] == ["<7>", "<6>", "<4>", "<3>", "<3>"] * connected
