"""An administrator changes access at random. Real requests, `explain` and a model of the manual agree."""

import sys
from pathlib import Path

import pytest

from rivven.features.registry.route_table import ROUTES as REGISTRY_ROUTES
from rivven.protocol.api import APIS
from tests.architecture.source import file_imports
from tests.features.tenants.isolation.routes import catalogue
from tests.generated.access import model
from tests.generated.access.kafka_probes import WITHOUT_PERMISSION, kafka_probes
from tests.generated.access.route_probes import route_probes, without_permission
from tests.generated.access.scenario import access_scenario
from tests.generated.driver import play
from tests.seeds import seeds

SEEDS = seeds(3)
STEPS = 60
STEPS_WITH_DIRECTORY = 50
"""Such a history ends with further, chosen steps."""


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("seed", SEEDS)
def test_requests_and_explain_agree_with_the_model(tmp_path, seed):
    with access_scenario(tmp_path, in_tenant=seed % 3 == 2) as scenario:
        play(scenario, seed, STEPS_WITH_DIRECTORY if scenario.site.has_directory_users else STEPS)


def test_every_api_with_a_permission_has_a_probe():
    assert {probe.key for probe in kafka_probes()} == {key.name for key in APIS.keys() - WITHOUT_PERMISSION}


def test_every_route_with_a_permission_has_a_probe():
    routes = {route.key for route in catalogue()}
    routes |= {f"{route.method} /registry{route.path}" for route in REGISTRY_ROUTES}
    hint = (
        "Run tools/write_admin_docs.py. A route that does not take just one right goes into route_probes.py."
    )
    assert {probe.key for probe in route_probes()} == routes - without_permission(), hint


def test_model_imports_only_the_standard_library():
    imported = {name.partition(".")[0] for name in file_imports(Path(model.__file__))}
    assert imported and imported <= sys.stdlib_module_names
