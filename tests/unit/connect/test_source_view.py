from rivven_connect.source_reports import HUNG_S, LAG_VALID_S, SourceView


def lag_after(view, now, end, confirmed, sending_s=0):
    view.apply_message({"positions": [end, confirmed, sending_s]}, now)
    report = view.report(now)
    return report["lag_bytes"], report["lag_seconds"]


def test_source_lag_is_the_age_of_the_oldest_unconfirmed_wal():
    view = SourceView()
    assert lag_after(view, 100, 10, 10, sending_s=3600) == (0, 0)
    assert lag_after(view, 900, 10, 10) == (0, 0)
    assert lag_after(view, 902, 20, 10) == (10, 0)
    assert lag_after(view, 910, 50, 10) == (40, 8)
    assert lag_after(view, 912, 50, 20) == (30, 2)
    assert lag_after(view, 914, 50, 30, sending_s=60) == (20, 60)
    assert lag_after(view, 916, 50, 55) == (0, 0)
    for now in range(1000, 3500):
        found = lag_after(view, now, now, 55)
    assert found == (3499 - 55, 2499)


def test_source_connector_status_stays_stopped_while_it_is_being_retried():
    view = SourceView()
    lag_after(view, 100, 20, 10)
    view.stopped("a row is too large")
    assert view.report(100 + HUNG_S + 1)["lag_bytes"] == 10
    view.started(now := 100 + LAG_VALID_S)
    view.apply_message({"status": {"state": "starting"}}, now)
    assert view.report(now) == {"state": "stopped", "reason": "a row is too large"}
    view.apply_message({"status": {"state": "streaming"}}, now)
    assert view.report(now) == {"state": "streaming"}
    assert view.report(now + HUNG_S + 1)["state"] == "silent"
