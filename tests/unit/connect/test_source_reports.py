"""A runner goes on reporting to a broker that does not know all fields about certificates."""

import threading
from types import SimpleNamespace

import pytest

from rivven_client.failures import ClientFailed
from rivven_connect import source_reports
from rivven_connect.postgres.settings import PostgresTls
from tests.shipped.authority import Authority

FIELDS = {"tls_ends_at_ms", "tls_lifetimes_ms", "stopped_tables"}


@pytest.mark.parametrize(
    "unknown", [set(), FIELDS - {"tls_ends_at_ms"}, FIELDS], ids=["0.8.0", "0.7.0", "0.6.0"]
)
def test_report_leaves_out_only_the_fields_that_the_broker_refuses(tmp_path, monkeypatch, unknown):
    accepted = []

    def report_source(_name, report):
        if refused := unknown & report.keys():
            raise ClientFailed(f"{min(refused)}: unknown field")
        accepted.append(report)

    monkeypatch.setattr(source_reports, "Admin", lambda **_: SimpleNamespace(report_source=report_source))
    (tmp_path / "ca.crt").write_bytes(Authority().pem)
    tls = PostgresTls(ca_path=str(tmp_path / "ca.crt"))
    reporter = source_reports.SourceReporter("shop", None, None, threading.Event(), tls)
    for _ in range(len(unknown) + 1):
        reporter._send(reporter._certificates() | {"stopped_tables": 0})
    assert [report.keys() & FIELDS for report in accepted] == [FIELDS - unknown]
