#!/bin/sh
# Resolves every lock from pyproject.toml, to the latest releases.
# Hashes in, index addresses out; one resolution for all Pythons and platforms.
set -eu
cd "$(dirname "$0")/.."
oldest=3.14
compile() { # OUTPUT ARGUMENTS...
    output=$1
    shift
    uv pip compile --upgrade --quiet --universal --python-version "$oldest" --generate-hashes --no-emit-index-url \
        --custom-compile-command "make lock" --output-file "$output" "$@"
}
compile requirements.lock pyproject.toml
compile requirements/build.lock --group build -c requirements.lock
compile requirements/all.lock pyproject.toml --extra all -c requirements.lock
compile requirements/run.lock pyproject.toml --extra cedar --extra oidc --extra registry --extra vault -c requirements/all.lock
compile requirements/ldap.lock pyproject.toml --extra ldap -c requirements/all.lock
compile requirements/dev.lock pyproject.toml --extra all --group dev -c requirements/all.lock -c requirements/build.lock
compile requirements/compiler.lock --group compiler -c requirements/dev.lock
compile requirements/engine.lock --group engine
compile requirements/docs.lock --group docs --only-binary :all:
compile requirements/oracle.lock --group oracle -c requirements/dev.lock
compile requirements/fuzz.lock --group fuzz -c requirements/dev.lock
compile requirements/lowest.lock pyproject.toml --extra all --extra ldap --group lowest --resolution lowest-direct
for tool in clickhouse quix; do
    compile "tests/ecosystem/tools/$tool/requirements.lock" "tests/ecosystem/tools/$tool/requirements.in"
done
compile tests/deployment/testcontainers/requirements.lock tests/deployment/testcontainers/requirements.in
site=tests/client/django_site
compile $site/requirements.lock client/pyproject.toml $site/requirements.in --extra django -c requirements/dev.lock
bridge=tests/features/rest/bridge_client
compile $bridge/requirements.lock $bridge/requirements.in
compile tests/fuzz/schemathesis/requirements.lock tests/fuzz/schemathesis/requirements.in
compile benches/queues/requirements.lock benches/queues/requirements.in
oldest=3.12  # Bytewax has no wheel for a later Python, and runs in an environment of its own.
compile tests/ecosystem/tools/bytewax/requirements.lock tests/ecosystem/tools/bytewax/requirements.in
python3 tools/wheels.py
