"""The SDK's exports stay in the modules that defined them in 0.6.0: editors and pickles name those."""

from importlib import import_module

import pytest

import rivven_client
from rivven_client import sync

EXPORTS = {
    "admin_client": "Admin",
    "avro_format": "Avro",
    "cache_client": "Cache",
    "connection": "Connection",
    "consumer": "Consumer",
    "credentials": "Login OIDC TLS",
    "erasure.people": "People",
    "failure_codes": "FailureCode",
    "failures": "ClientFailed FailureKind NotAllowed OutcomeUnknown Refused Unavailable",
    "formats": "BYTES Format JSON Model TEXT",
    "job_worker": "Worker",
    "jobs": "Job JobTimedOut Reject",
    "json_schema_format": "JsonSchema",
    "other_clients": "settings_for",
    "payloads": "Payloads",
    "producer": "PipelinedClient Producer",
    "profile": "Profile ProfileError find_profile",
    "protobuf_format": "Protobuf",
    "query": "Query",
    "record_values": "BadValue",
    "records": "Record Sent",
    "resilience": "CircuitOpen",
    "resilient": "ResilientClient",
    "transactions": "Transaction",
}
SYNC_EXPORTS = {
    "administration": "Admin",
    "cache": "Cache",
    "sync": "Consumer PipelinedClient Producer ResilientClient Worker",
}


@pytest.mark.parametrize(("exporter", "released"), [(rivven_client, EXPORTS), (sync, SYNC_EXPORTS)])
def test_exported_name_is_importable_from_its_released_module(exporter, released):
    for module_name, names in released.items():
        module = import_module(f"rivven_client.{module_name}")
        for name in names.split():
            assert getattr(module, name) is getattr(exporter, name)
