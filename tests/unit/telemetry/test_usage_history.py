"""The history of the last hour."""

from rivven.telemetry.usage_history import NODE, STEP_MS, STEPS, History, chart_start_ms

START = 1_000 * STEP_MS


def charts(history, now_ms, key=NODE, **figures):
    return history.charts(key, chart_start_ms(now_ms), now_ms, figures)


def test_metric_history_shows_a_rate_for_the_first_interval_and_no_data_before_the_start():
    found = charts(History(START + 5_000), START + 15_000, requests=50, storage=7)
    assert found["requests"] == [None] * (STEPS - 1) + [5] and found["storage"][-2:] == [None, 7]


def test_metric_history_turns_counters_into_rates_and_keeps_gauges_as_they_are():
    history = History(START)
    for step, (requests, storage) in enumerate([(300, 5), (300, 5), (900, 2), (900, 2)], 1):
        history.note(NODE, START + step * STEP_MS + 50, {"requests": requests, "storage": storage})
    found = charts(history, START + 4 * STEP_MS + 10_000, requests=940, storage=3)
    assert (found["requests"][-5:], found["storage"][-5:]) == ([None, 10, 0, 20, 1], [None, 5, 5, 2, 3])
    assert charts(history, START + 4 * STEP_MS, key=7)["requests"][-4:] == [0] * 4


def test_metric_history_keeps_an_hour_for_a_busy_key_and_one_row_for_an_idle_key():
    history = History(START)
    for step in range(1, 5 * STEPS):
        history.note(NODE, now := START + step * STEP_MS, {"requests": 30 * step})
        history.note(7, now, {"requests": 30, "storage": 9})
    assert charts(history, now, requests=30 * step)["requests"] == [1] * STEPS
    idle = charts(history, now, key=7, requests=30, storage=9)
    assert (idle["requests"], idle["storage"]) == ([0] * STEPS, [9] * STEPS)
    assert len(history._rows[NODE]) == (STEPS + 2) * len(history._rows[7])
    history.keep_only({NODE})
    assert list(history._rows) == [NODE]


def test_metric_history_drops_future_rows_when_the_clock_is_set_back():
    history = History(START)
    for requests, step in enumerate([1, 2, 3, 4, 2, 3], 1):
        history.note(NODE, START + step * STEP_MS, {"requests": 30 * requests})
    assert charts(history, START + 4 * STEP_MS, requests=210)["requests"][-4:] == [1, 4, 1, 1]
