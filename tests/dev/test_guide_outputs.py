"""Guides about operation, tenants and modules print what they show, on one broker with the sample."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from tests.deployment.programs import required
from tests.dev.key_operator import DOCS, KeyOperator
from tests.dev.transcript import assert_shown
from tests.features.transforms import guests
from tests.shipped.issuer import ScriptedIssuer
from tests.shipped.pki import make_pki

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(600)]


def find_blocks(page: str, language: str = "console") -> list[str]:
    found = re.findall(rf"(?ms)^```{language}\n(.*?)^```$", (DOCS / page).read_text())
    assert found, page
    return found


def follow_page(operator: KeyOperator, page: str, replaced: dict[str, str] | None = None) -> None:
    for transcript in find_blocks(page):
        for written, here in (replaced or {}).items():
            transcript = transcript.replace(written, here)
        operator.types(transcript)


@pytest.fixture(scope="module")
def operator(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KeyOperator]:
    """With the tenant of docs/operate/tenants.md."""
    made = KeyOperator(tmp_path_factory.mktemp("guides"))
    made.prepares()
    [topic_limits] = find_blocks("use/namespaces.md", "yaml")
    made.adds(f"{topic_limits}  issuer_networks: [127.0.0.1/32]\n")
    made.environment |= {"CURL_CA_BUNDLE": str(made.directory / "pki/ca.crt"), "no_proxy": "*"}
    try:
        made.starts()
        made.asks("tenant create acme --admin alice --client-dir acme")
        made.asks("namespace create acme/prod")
        yield made
    finally:
        made.stops()


def test_records_from_outside_kubernetes_show_in_the_metrics(operator: KeyOperator) -> None:
    """Without Kubernetes. tests/deployment/test_chart_pods.py types the same commands against the pods."""
    required("curl")
    operator.types("cp pki/ca.crt .")
    follow_page(operator, "operate/kubernetes.md", {"kafka.example.com:31092": "broker.example.com:9093"})
    operator.asks("profile use production")

    operator.asks("consume orders --group billing --from-beginning --count 1")
    operator.asks("produce orders two three")
    follow_page(operator, "operate/monitoring.md", {"127.0.0.1:9644": operator.ready["metrics"]})


def test_probes_and_a_reload_print_what_the_service_guide_shows(operator: KeyOperator) -> None:
    required("curl")
    follow_page(operator, "operate/operations.md", {"127.0.0.1:9644": operator.ready["metrics"]})

    file = operator.etc / "rivven.yaml"
    file.write_text(file.read_text().replace("log.retention.hours: 168", "log.retention.hours: 72"))
    [logged] = find_blocks("operate/operations.md", "text")
    assert_shown(logged, operator.asks(f"server reload --pid {operator.ready['pid']}"))


def test_namespace_guide_lists_one_topic_and_is_refused_a_long_retention(operator: KeyOperator) -> None:
    required("kcat")
    operator.asks("--command-config acme/client.properties topic create elsewhere")
    follow_page(operator, "use/namespaces.md")


def test_token_exchange_guide_gets_a_token_for_one_topic(operator: KeyOperator) -> None:
    required("curl")
    with ScriptedIssuer(make_pki(operator.directory / "provider")) as issuer:
        operator.environment["JWT"] = issuer.token("bob", groups=["ops"])
        replaced = {
            "$ rivven ": "$ rivven --command-config acme/client.properties ",
            "--audience": f"--ca {issuer.pki.ca} --audience",
            "https://login.example.com": issuer.url,
            "https://broker:": "https://broker.example.com:",
        }
        follow_page(operator, "secure/token-exchange.md", replaced)


def test_wasm_guide_signs_and_imports_a_module(operator: KeyOperator) -> None:
    (operator.directory / "clean.wasm").write_bytes(guests.copy())
    follow_page(operator, "secure/wasm-modules.md")
