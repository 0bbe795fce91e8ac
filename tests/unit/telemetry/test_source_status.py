import asyncio

from rivven.telemetry import source_status
from rivven.telemetry.metrics import Metrics
from rivven.telemetry.source_status import SILENT_S, SourceBoard, SourceFacts, SourceKey

SHOP = SourceKey("", 0, "shop")


class Board(SourceBoard):
    def __init__(self):
        self.now, self.gone = 0, set()
        super().__init__(lambda: self.now, lambda realm, _number: realm not in self.gone)

    def shop(self):
        return self.of("", 0)["shop"][0]


def series(board, metrics):
    asyncio.run(board.show_in(metrics))
    parts = filter(None, (metrics.sources, metrics.tenant_sources))
    families = [family for part in parts for family in part.families()]
    return {(each.name, *labels): gauge.value for each in families for labels, gauge in each.children()}


def test_source_connector_without_recent_reports_is_shown_as_silent_and_loses_its_metrics():
    board, metrics = Board(), Metrics()
    board.keep(SHOP, SourceFacts("a", "streaming", lag_bytes=7))
    assert series(board, metrics) == {
        ("rivven_source_state", "shop", "streaming"): 1,
        ("rivven_source_up", "shop"): 1,
        ("rivven_source_lag_bytes", "shop"): 7,
    }
    board.now += SILENT_S + 1
    assert series(board, metrics) == {
        ("rivven_source_state", "shop", "silent"): 1,
        ("rivven_source_up", "shop"): 0,
    }
    board.keep(SHOP, None)
    assert not series(board, metrics)


def test_source_connector_status_comes_from_the_active_runner_until_it_stops_reporting():
    board = Board()
    board.keep(SHOP, SourceFacts("a", "streaming"))
    for state in ("standby", "stopped", "ended"):
        board.keep(SHOP, SourceFacts("b", state))
        assert board.shop().runner == "a"
    board.now += SILENT_S + 1
    board.keep(SHOP, SourceFacts("b", "standby"))
    assert board.shop().state == "standby"
    board.keep(SHOP, SourceFacts("b", "ended"))
    board.now += SILENT_S + 1
    assert board.shop().state == "ended"


def test_tenant_at_the_limit_of_source_connector_reports_evicts_only_its_own(monkeypatch):
    monkeypatch.setattr(source_status, "SOURCES_MAX", 3)
    board, facts = Board(), SourceFacts("a", "streaming")
    board.keep(SHOP, facts)
    board.keep(SourceKey("zeta/default", 1, "shop"), facts)
    for name in "abcde":
        board.keep(SourceKey("acme/prod", 2, name), facts)
    assert list(board.of("acme/prod", 2)) == ["d", "e"]
    assert not board.of("acme/prod", 3)
    board.gone.add("acme/prod")
    assert [key for key in series(board, Metrics()) if key[0].endswith("_up")] == [
        ("rivven_source_up", "shop"),
        ("rivven_tenant_source_up", "zeta", "default", "shop"),
    ]


def test_user_at_the_limit_of_source_connector_reports_evicts_only_its_own(monkeypatch):
    monkeypatch.setattr(source_status, "SOURCES_MAX", 3)
    board = Board()
    board.keep(SHOP, SourceFacts("a", "streaming", principal="User:shop"))
    for name in "abcde":
        board.keep(SourceKey("", 0, name), SourceFacts("b", "streaming", principal="User:other"))
    assert list(board.of("", 0)) == ["shop", "d", "e"]
