"""Each code of the registry is caused for real, seen in every front, remedied, and seen to go."""

import pytest

from rivven_shared.findings import Severity
from tests.health.stage import Shared, Stage, all_cases, all_fronts, registered_codes

CASES = all_cases()


def test_each_code_of_the_registry_has_a_case():
    assert {name for case in CASES for name in case.codes} == registered_codes().keys()


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    servers = Shared(tmp_path_factory)
    yield servers
    servers.end()


@pytest.fixture(scope="module")
def fronts(request, shared):
    """They close before the shared servers, so that no client is left without its broker."""
    opened = [front(request) for front in all_fronts() if not front.missing_tool]
    yield opened
    for front in opened:
        front.close()


@pytest.mark.slow
@pytest.mark.parametrize(
    "case", [pytest.param(each, marks=each.marks, id=each.run.__name__) for each in CASES]
)
def test_finding_appears_in_every_front_and_goes_with_its_remedy(case, fronts, shared, request):
    stage = Stage(case, fronts, shared, request)
    try:
        case.run(stage)
    except pytest.skip.Exception:
        raise
    except BaseException as failure:
        shared.end(failure)
        raise
    assert stage.seen >= set(case.codes)
    # A passed check has no remedy.
    assert stage.gone >= {name for name in case.codes if registered_codes()[name].severity is not Severity.OK}
    for front in all_fronts():
        if front.missing_tool:  # The other fronts have been checked, but the proof is incomplete.
            pytest.skip(f"{front.missing_tool} is not installed")
