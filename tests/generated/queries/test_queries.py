"""Random statements over changing schemas get the answers of plain DuckDB on what the libraries decode."""

from contextlib import closing
from pathlib import Path

import pytest

from tests.architecture.source import file_imports
from tests.cli.in_process import QUICK_LOGINS
from tests.generated.driver import play_until_complete
from tests.generated.queries.scenario import QueryHistory
from tests.generated.queries.site import Site
from tests.generated.queries.truth import Truth
from tests.seeds import seeds
from tests.shipped.broker import ShippedBroker

SEEDS = seeds(1)
STEPS = 40


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("queries"), extra=QUICK_LOGINS).unharmed() as started:
        yield started


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("seed", SEEDS)
def test_a_query_is_right_or_says_what_it_could_not_see(broker, tmp_path, seed):
    with Site(broker, tmp_path) as site, closing(Truth()) as truth:
        history = QueryHistory(site, truth)
        history.begin(seed)
        play_until_complete(history, seed, STEPS)


@pytest.mark.parametrize("module", ["shapes", "formats", "statements", "truth"])
def test_the_truth_imports_nothing_of_rivven(module):
    imported = file_imports(Path(__file__).with_name(f"{module}.py"))
    assert imported and not [name for name in imported if name.startswith("rivven")]
