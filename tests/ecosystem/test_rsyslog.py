"""rsyslog writes log lines with omkafka, and reads them back with imkafka."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.ecosystem.installing import program

pytestmark = pytest.mark.nightly


def test_rsyslog_delivers_lines_logged_during_a_broker_outage(manual):
    rsyslogd = program("rsyslogd", "rsyslog")
    if not any(Path("/usr/lib").glob("*/rsyslog/omkafka.so")):
        pytest.skip("omkafka is not installed (Debian package rsyslog-kafka)")
    manual.follow("rsyslog", "rsyslog")
    manual.topics.create_topic("logs", 2)
    directory = manual.directory
    (directory / "rsyslog.conf").write_text(f"""
        global(workDirectory="{directory}" localHostname="localhost")
        module(load="imfile")
        input(type="imfile" file="{directory}/in.txt" tag="shop")
        include(file="{directory}/kafka.conf")
    """)
    collected = directory / "collected.log"
    collected.touch()
    lines = [f"order {n} was paid" for n in range(200)]

    def arrived():
        return {line.partition(" shop ")[2] for line in collected.read_text().splitlines()}

    (directory / "in.txt").write_text("\n".join(lines[:100]) + "\n")
    rsyslog = manual.start("rsyslog", [rsyslogd, "-n", "-iNONE", "-f", directory / "rsyslog.conf"])
    rsyslog.until(lambda: arrived() >= set(lines[:100]))

    manual.broker.stop()
    with (directory / "in.txt").open("a") as file:
        file.write("\n".join(lines[100:]) + "\n")
    manual.broker.start()
    rsyslog.until(lambda: arrived() >= set(lines))

    assert not manual.unused_rights()
