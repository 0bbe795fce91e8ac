"""Tests the project beside the lowest versions that pyproject.toml allows: `python3 tools/lowest.py`.

It runs on the machine's Python, and keeps its environment in .venv/lowest.
"""

import os
import subprocess
import sys

from environment import ROOT, Environment, digest, fail, run

LOCK = "requirements/lowest.lock"
FAST = (
    "tests/unit/cli",
    "tests/unit/client",
    "tests/unit/config",
    "tests/unit/connect",
    "tests/unit/http",
    "tests/unit/ldap",
    "tests/unit/schemas",
    "tests/unit/telemetry",
    "tests/unit/testing",
    "tests/unit/tls",
    "tests/unit/rights/cedar",
    "tests/unit/identity/test_certificates.py",
    "tests/unit/identity/oidc/test_jwt_verifier.py",
    "tests/unit/identity/oidc/test_oidc_fetch.py",
    "tests/unit/identity/test_passwords.py",
    "tests/unit/records/test_compression.py",
    "tests/unit/rules/test_builtin_patterns.py",
    "tests/unit/core/test_watched_files.py",
    "tests/unit/keys/test_kms_session.py",
    "tests/unit/keys/test_vault_session.py",
    "tests/features/transforms/test_guest.py",
    "tests/deployment/test_tracing.py",
)
"""The code that calls libraries. Only its fast tests run."""
SLOW = (
    "tests/dev/test_readme_snippets.py::test_readme_pytest_fixture_example_passes",
    "tests/dev/test_readme_snippets.py::test_readme_python_example_runs_as_written",
    "tests/dev/test_demo.py::test_demo_sets_up_a_dev_broker_and_keeps_credentials_private_and_out_of_git",
    "tests/cli/test_query.py::test_sql_query_filters_by_time_range_and_selects_the_latest_record_per_key",
    "tests/cli/test_query.py::test_sql_query_merges_protobuf_records_of_different_schema_versions",
    "tests/unit/keys/test_gcp_kms.py::test_gcp_kms_payloads_decrypt_after_rotation_but_not_with_a_foreign_key",
    "tests/unit/keys/test_pkcs11.py::test_pkcs11_payloads_decrypt_after_rotation_but_not_with_a_foreign_key",
)
"""The README's lines, and the extras that have no fast test."""


def prepare(environment: Environment) -> None:
    wanted = digest([LOCK])
    if environment.usable() and environment.is_current("lowest", wanted):
        return
    environment.make()
    # The tests import few of the installed modules, and compiling all of them is most of an installation.
    install = [environment.python, "-m", "pip", "install", "--quiet", "--no-compile", "--no-deps"]
    for what in (["--require-hashes", "-r", LOCK], ["--no-build-isolation", "--editable", "."]):
        if run([*install, *what]):
            fail("installing the lowest versions failed; the lines above say why")
    environment.stamp("lowest", wanted)


def main() -> int:
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    os.environ.pop("RIVVEN_REQUIRE_INTEROP", None)  # This environment has no Raft engine.
    os.environ["PYTHONHASHSEED"] = "0"
    environment = Environment(os.path.join(ROOT, ".venv", "lowest"))
    prepare(environment)
    pytest = [environment.python, "-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider"]
    # Under `run`, the tests' brokers would inherit a blocked SIGTERM.
    codes = [
        subprocess.call([*pytest, "-m", marks, *tests], cwd=ROOT)
        for marks, tests in (("not nightly", SLOW), ("not slow and not nightly", FAST))
    ]
    return int(any(codes))


if __name__ == "__main__":
    sys.exit(main())
