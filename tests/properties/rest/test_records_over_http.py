"""Random bodies, queries and cursors go to a real broker, and librdkafka says what it holds."""

import pytest

from tests.cli.in_process import QUICK_LOGINS
from tests.conformance.client import Client
from tests.generated.driver import play_until_complete
from tests.properties.rest.posting import Posting
from tests.properties.rest.walking import Walking
from tests.seeds import seeds
from tests.shipped.broker import NO_RETENTION_CHECK, ShippedBroker
from tests.shipped.records_http import RecordsHttp

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

SEEDS = seeds(2)
STEPS = 150
SETTINGS = NO_RETENTION_CHECK | {"transaction.state.log.num.partitions": 1}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    directory = tmp_path_factory.mktemp("rest")
    with ShippedBroker(directory, settings=SETTINGS, extra=QUICK_LOGINS).unharmed() as started:
        yield started


@pytest.mark.parametrize("seed", SEEDS)
def test_topic_holds_exactly_what_had_a_200(broker, seed):
    with Client(broker.connection()) as kafka, RecordsHttp(broker) as http:
        play_until_complete(Posting(broker, kafka, http), seed, STEPS)


@pytest.mark.parametrize("seed", SEEDS)
def test_cursor_gives_each_committed_record_once_or_410(broker, seed):
    with Client(broker.connection()) as kafka, RecordsHttp(broker) as http:
        play_until_complete(Walking(broker, kafka, http), seed, STEPS)
