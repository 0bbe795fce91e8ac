"""The metrics name the topics that matter, within their bound."""

import random

from rivven.telemetry.topic_metrics import TOPICS_SHOWN_MAX, TopicMetrics, TopicTraffic
from rivven.telemetry.topic_ranking import TopicRanking, TopicSample


def topics(count):
    return [TopicSample((f"t{size}",), TopicTraffic(), size) for size in range(count)]


def scrape(ranking, samples, now):
    """Disk bytes, produced bytes, records and fetched bytes, each by topic."""
    list(ranking.update(samples, now))
    families = ranking.metrics.families()[:4]
    return [{name: each.value for (name,), each in family.children()} for family in families]


def test_metrics_name_the_largest_and_busiest_among_thousands_of_topics():
    ranking, samples = TopicRanking(TopicMetrics(), ("rest",)), topics(2000)
    for sample in samples[500:1000]:
        sample.traffic.produced_bytes = sample.traffic.fetched_bytes = 10**9
    scrape(ranking, samples, 0)
    samples[1].traffic.produced_bytes = samples[2].traffic.fetched_bytes = 7
    for now in 86_400, 86_401:  # A second scraper finds no new traffic, and gets the same topics.
        disk, produced, _, fetched = scrape(ranking, samples, now)
        assert (disk["t1999"], produced["t1"], fetched["t2"]) == (1999, 7, 7)
        assert (len(disk), sum(disk.values())) == (TOPICS_SHOWN_MAX + 1, sum(range(2000)))


def test_no_topic_counter_decreases_while_topics_are_reranked_and_deleted():
    ranking, samples = TopicRanking(TopicMetrics(), ("rest",)), topics(500)
    chance, seen = random.Random(1), {}
    for hour in range(8):
        for sample in samples:
            sample.traffic.produced_bytes += chance.randrange(1000)
        produced = scrape(ranking, samples, 3600 * hour)[1]
        assert all(value >= seen.get(name, 0) for name, value in produced.items())
        assert produced.keys() - {sample.labels[0] for sample in samples} == {"rest"}
        seen |= produced
        samples = chance.sample(samples, len(samples) - 50)
    assert seen["rest"] > 0
