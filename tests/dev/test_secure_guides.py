"""The guides of docs/secure, followed on the sample configuration, with the output that they show."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition

from rivven_cli.exits import Exit
from tests.dev.key_operator import DOCS, GUIDE, KeyOperator
from tests.dev.runbook import blocks
from tests.dev.transcript import parse_steps

pytestmark = pytest.mark.nightly

SECURE = DOCS / "secure"


def find_blocks(page: str, language: str) -> list[str]:
    return re.findall(rf"(?ms)^```{language}\n(.*?)^```$", (SECURE / page).read_text())


def follow_page(operator: KeyOperator, page: str) -> None:
    transcripts = find_blocks(page, "console")
    assert transcripts, page
    for transcript in transcripts:
        operator.types(transcript)


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[KeyOperator]:
    made = KeyOperator(tmp_path)
    made.prepares()
    yield made
    made.stops()


@pytest.mark.timeout(600)
def test_guides_about_access_and_audit_print_what_they_show(operator: KeyOperator) -> None:
    operator.starts()
    add_user, _, connect = find_blocks("authentication.md", "console")
    operator.asks("profile delete production --yes")
    operator.types(connect)
    operator.types(add_user)
    for page in ("authorisation.md", "audit.md", "quotas.md"):
        follow_page(operator, page)
    follow_sessions(operator)

    operator.asks("tls issue --cn alice --profile client")
    follow_page(operator, "client-certificates.md")
    operator.asks("user create alice --generate")
    operator.asks("auth token create --name stolen --ttl 1d --owner user:alice")
    follow_page(operator, "authentication-runbooks.md")
    assert "stolen" not in operator.asks("auth token list --owner user:alice")

    follow_policies(operator)
    operator.saves("tests.yaml", find_blocks("trying-rights.md", "yaml")[0])
    follow_page(operator, "trying-rights.md")


def follow_sessions(operator: KeyOperator) -> None:
    lines = (operator.directory / "shipper.properties").read_text().splitlines()
    settings = dict(line.split("=", 1) for line in lines)
    consumer = Consumer(settings | {"client.id": "shipping", "group.id": "shipping"})
    try:
        consumer.assign([TopicPartition("orders", 0, 0)])
        assert consumer.poll(60).value() == b"hello"
        follow_page(operator, "sessions.md")
    finally:
        consumer.close()


def follow_policies(operator: KeyOperator) -> None:
    [policies], [settings] = find_blocks("policies.md", "cedar"), find_blocks("policies.md", "yaml")
    (operator.etc / "policies").mkdir()
    operator.saves("/etc/rivven/policies/orders.cedar", policies)
    file = operator.etc / "rivven.yaml"
    pasted = f"\nauthorization:\n{operator.adapted(settings)}"
    file.write_text(file.read_text().replace("\nauthorization:\n", pasted))
    operator.stops()
    operator.starts()
    follow_page(operator, "policies.md")

    # Loopback is outside the policy's network, so an administrator cannot empty the topic by its retention.
    as_administrator = "--command-config ops.properties"
    operator.asks(f"{as_administrator} topic alter orders --set retention.ms=1000", code=Exit.DENIED)
    assert operator.asks(f"{as_administrator} consume orders --from-beginning --count 1") == "hello\n"


@pytest.mark.timeout(600)
def test_guides_about_erasure_and_tenants_print_what_they_show(operator: KeyOperator) -> None:
    operator.adds(next(text for language, text in blocks(GUIDE, "Turn it on") if language == "yaml"))
    operator.environment["RIVVEN_BROKER__ERASURE_WAIT_MS"] = "1000"
    operator.starts()

    operator.types(find_blocks("erasure.md", "sh")[0])
    allow, order, *later = find_blocks("erasure.md", "console")
    operator.types(allow)
    [shown_id] = re.findall(r"(?m)^order (\w+):", parse_steps(order)[-1].shown)
    [real_id] = re.findall(r"(?m)^order (\w+):", operator.types(order))
    for transcript in later:
        operator.types(transcript.replace(shown_id, real_id))

    operator.asks("tenant create acme --client-dir acme")
    operator.asks("profile create acme --from acme/client.properties --use")
    follow_page(operator, "tenant-rights.md")
    operator.asks("profile use production")
    follow_page(operator, "tenant-erasure.md")
