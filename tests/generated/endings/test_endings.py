"""However a program ends, the SDK skips no record, and with transactions none counts twice."""

import signal
from contextlib import closing

import pytest

from tests.generated.driver import play
from tests.generated.endings.processes import Site
from tests.generated.endings.services import (
    CommandService,
    RecordsSkipped,
    Service,
    ServiceFromLatest,
    TransactionalService,
)
from tests.seeds import seeds
from tests.shipped.earlier import ROOT, export

pytestmark = [pytest.mark.slow, pytest.mark.cluster, pytest.mark.timeout(600)]

SEEDS = seeds(1)
STEPS = {ServiceFromLatest: 1, CommandService: 2, TransactionalService: 7, Service: 14}
SERVICES = [
    *((kind, "processed") for kind in STEPS),
    *((kind, "on_next") for kind in STEPS if kind is not CommandService),  # The command has no such option.
]
WITHOUT_LEDGER = "f9bf25dd"
"""0.6.0, which committed librdkafka's position."""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    made = Site(tmp_path_factory.mktemp("endings"))
    # A shell's background job ignores Ctrl-C, and the programs would inherit that.
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    with made.cluster:
        yield made
    signal.signal(signal.SIGINT, before)


@pytest.mark.parametrize(("kind", "commit"), SERVICES)
@pytest.mark.parametrize("seed", SEEDS)
def test_no_record_is_skipped_however_programs_end(site, tmp_path, kind, commit, seed):
    with closing(kind(site, ROOT, tmp_path, seed, commit)) as service:
        service.begin()
        play(service, seed, STEPS[kind])


@pytest.mark.nightly
@pytest.mark.parametrize("kind", [Service, ServiceFromLatest])
def test_histories_find_the_records_that_an_earlier_sdk_skips(site, tmp_path, kind):
    if not export(WITHOUT_LEDGER, tmp_path / "sdk"):
        pytest.skip(f"this checkout lacks the history with commit {WITHOUT_LEDGER}")

    def history():
        with closing(kind(site, tmp_path / "sdk", tmp_path, 0)) as service:
            service.begin()
            play(service, 0, 60)

    with pytest.raises(RecordsSkipped) as found:
        history()
    print(found.value, *getattr(found.value, "__notes__", ()), sep="\n")
