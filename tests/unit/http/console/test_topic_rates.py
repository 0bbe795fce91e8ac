"""The rate of a topic between two looks at its end."""

from uuid import UUID

from rivven.http.console.topic_rates import TopicRates


def test_topic_rate_needs_two_samples_that_are_neither_too_close_nor_too_far_apart():
    rates, topic = TopicRates(), UUID(int=1)
    looks = [(10, 0), (30, 2), (99, 2.5), (None, 4), (30, 6), (20, 8), (90, 100), (95, 101)]
    assert [rates.rate(topic, *look) for look in looks] == [None, 10, 10, None, 0, None, None, 5]
    assert rates.rate(UUID(int=2), 95, 102) is None
