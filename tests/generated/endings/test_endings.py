"""However a program ends, the SDK skips no record, and with transactions none counts twice."""

import signal
from contextlib import closing

import pytest

from tests.generated.driver import play
from tests.generated.endings.processes import Site
from tests.generated.endings.services import (
    CommandService,
    Service,
    ServiceFromLatest,
    TransactionalService,
)
from tests.seeds import seeds

pytestmark = [pytest.mark.slow, pytest.mark.cluster, pytest.mark.timeout(600)]

SEEDS = seeds(1)
STEPS = {ServiceFromLatest: 1, CommandService: 2, TransactionalService: 7, Service: 14}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    made = Site(tmp_path_factory.mktemp("endings"))
    # A shell's background job ignores Ctrl-C, and the programs would inherit that.
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    with made.cluster:
        yield made
    signal.signal(signal.SIGINT, before)


@pytest.mark.parametrize("kind", STEPS)
@pytest.mark.parametrize("seed", SEEDS)
def test_no_record_is_skipped_however_programs_end(site, tmp_path, kind, seed):
    with closing(kind(site, tmp_path, seed)) as service:
        service.begin()
        play(service, seed, STEPS[kind])
