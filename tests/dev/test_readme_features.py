"""Each row of the README's features has a test in `make test`, with a real broker and a real client."""

import re

import pytest

from tests.architecture.source import ROOT
from tests.long_files import is_long

TOUR = "tests/features/test_tour.py::test_"
SETUP = "tests/deployment/test_setup_files.py::test_"
ALL_ON = "_with_all_features_on"
TESTS = {
    "Authentication": [
        "tests/interop/test_confluent.py::test_confluent_kafka_logs_in_with_both_sasl_mechanisms",
        f"{TOUR}tenant_identity_provider_login_works{ALL_ON}",
    ],
    "Authorization": [f"{TOUR}new_consumer_protocol_and_share_groups_deliver_records{ALL_ON}"],
    "Encryption at rest": [f"{SETUP}node_from_setup_serves_its_administrator_and_stores_no_plaintext"],
    "Certificate hot reload": [f"{SETUP}replaced_certificate_is_served_while_open_connections_stay_up"],
    "Clusters": [
        "tests/cluster/test_clients.py::test_librdkafka_loses_and_doubles_nothing_when_a_leader_is_killed"
    ],
    "Python SDK": [f"{TOUR}pytest_fixture_broker_stores_records_and_refuses_an_unknown_client_name"],
    "Kafka protocol": [
        "tests/interop/test_transactions.py::test_confluent_kafka_commits_transactions_and_its_zombie_producer_is_fenced",
        f"{TOUR}new_consumer_protocol_and_share_groups_deliver_records{ALL_ON}",
    ],
    "Audit logging": [f"{SETUP}audit_trail_names_who_created_a_topic"],
    "Deployment": [f"{SETUP}node_from_setup_serves_its_administrator_and_stores_no_plaintext"],
    "Multi-tenancy": [f"{TOUR}tenants_are_isolated_and_erasable{ALL_ON}"],
    "Schema registry": [f"{TOUR}validate_rule_accepts_confluent_avro_and_refuses_truncated_records"],
    "Data rules": [f"{TOUR}masks_apply_to_consumers_and_queries{ALL_ON}"],
    "Erasure": [f"{TOUR}erasure_order_needs_its_right_and_can_be_cancelled{ALL_ON}"],
    "Work queue": [f"{TOUR}failed_job_is_dead_lettered_and_redriven{ALL_ON}"],
    "Records over HTTP": [f"{TOUR}http_stores_and_reads_a_record_and_denies_a_stranger{ALL_ON}"],
    "SQL over topics": [f"{TOUR}masks_apply_to_consumers_and_queries{ALL_ON}"],
    "PostgreSQL source, Wasm transforms": [
        f"{TOUR}postgres_source_delivers_snapshot_and_changes{ALL_ON}",
        f"{TOUR}trusted_transform_filters_records{ALL_ON}",
    ],
    "Bridges": [f"{TOUR}bridge_mirrors_a_topic_and_is_promoted{ALL_ON}"],
    "Tiered storage": [f"{TOUR}encrypted_records_are_read_back_from_the_bucket{ALL_ON}"],
    "Topic recovery": [f"{TOUR}deleted_topic_is_restorable_until_purged{ALL_ON}"],
}


def test_each_feature_of_the_readme_names_its_tests():
    readme = (ROOT / "README.md").read_text()
    cells = []
    for heading in ("## Core features", "## Optional features"):
        table = readme.partition(heading)[2].partition("## ")[0]
        cells += re.findall(r"(?m)^\| (.+?) \|", table)[2:]
    assert [re.sub(r"\[(.+?)\]\(.+?\)", r"\1", cell) for cell in cells] == list(TESTS)


@pytest.mark.parametrize("feature", TESTS)
def test_tests_of_a_feature_exist_and_are_not_slow(feature, pytestconfig):
    """The marks are those of all tests that this run has collected, selected or not."""
    for test in TESTS[feature]:
        file, _, function = test.partition("::")
        assert f"def {function}(" in (ROOT / file).read_text()
        assert test not in pytestconfig.long_functions
        assert not is_long(ROOT / file)
