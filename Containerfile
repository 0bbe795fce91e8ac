# podman build --format docker -t rivven:0.11.0 .      (in its own format, podman drops the health check)
# Another base, for instance one of your own registry: --build-arg BASE=..., and likewise RUST
# Without the extra `query`: --target slim
# It is built from the lock file: what is in the image is what the tests ran with.
# The tests of the image read Debian's release from the next line.
ARG BASE=docker.io/library/python:3.14-slim-trixie
ARG RUST=docker.io/library/rust:1.100-slim

# Debian's Rust is too old. The engine is still linked on the base, so that it fits the base's C library.
FROM ${RUST} AS toolchain

FROM ${BASE} AS rust
RUN apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev
COPY --from=toolchain /usr/local/rustup/toolchains/*/ /opt/rust/
ENV PATH=/opt/rust/bin:$PATH
WORKDIR /source
COPY requirements/engine.lock requirements/
COPY native native
RUN python3 -m venv /opt/maturin \
    && /opt/maturin/bin/python -m pip install --no-cache-dir --require-hashes --no-deps -r requirements/engine.lock \
    && /opt/maturin/bin/maturin build --release --locked --manifest-path native/Cargo.toml --out /wheels

# The Raft engine of a cluster. To take the wheel that `make dist` has built: --build-context engine=dist
FROM scratch AS engine
COPY --from=rust /wheels /

# To take the broker's wheel for this platform from there too: --build-context broker=dist
FROM scratch AS broker
COPY LICENSE /

FROM ${BASE} AS build
# With a compiler the checks of produced records and the engine of rules are compiled; without one they run in Python.
# python-ldap has no wheels, and needs OpenLDAP's.
RUN apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev libldap-dev libsasl2-dev
WORKDIR /source
COPY requirements/all.lock requirements/build.lock requirements/compiler.lock requirements/ldap.lock requirements/
COPY pyproject.toml README.md LICENSE ./
# all.lock and ldap.lock have every extra, because nobody can install one into a running container.
RUN python3 -m venv /opt/rivven \
    && /opt/rivven/bin/python -m pip install --no-cache-dir --require-hashes --no-deps -r requirements/build.lock \
    && /opt/rivven/bin/python -m pip install --no-cache-dir --require-hashes --no-deps -r requirements/all.lock
# The build takes setuptools from its lock, and leaves it out of the image.
RUN /opt/rivven/bin/python -m pip install --no-cache-dir --require-hashes --no-deps --target /opt/compiler -r requirements/compiler.lock \
    && PYTHONPATH=/opt/compiler /opt/rivven/bin/python -m pip install --no-cache-dir --require-hashes --no-deps \
        --no-build-isolation -r requirements/ldap.lock
COPY tools/native.py tools/compile_rules.py tools/
COPY config/production.yaml config/
COPY deploy/rivven.service deploy/
COPY rivven rivven
COPY rivven_client rivven_client
COPY rivven_cli rivven_cli
COPY rivven_connect rivven_connect
COPY rivven_keys rivven_keys
COPY rivven_shared rivven_shared
COPY --from=engine /rivven_raft-*.whl ./
COPY --from=broker / built/
RUN broker=$(find built -name 'rivven_broker-*-abi3-*.whl') \
    && /opt/rivven/bin/python -m pip install --no-cache-dir --no-deps --no-build-isolation "${broker:-.}" ./rivven_raft-*.whl \
    && /opt/rivven/bin/python -m compileall -q /opt/rivven

# Only the extra `query` needs these packages. The empty module tells rivven_shared/extras.py what to advise.
FROM build AS without-query
RUN /opt/rivven/bin/python -m pip uninstall --yes duckdb pyarrow && cd /opt/rivven/lib/*/site-packages && touch rivven_slim_image.py

FROM ${BASE} AS runtime
# What python-ldap is linked with. Debian 12 has it under another name.
RUN apt-get update && apt-get install -y --no-install-recommends \
    "$(grep -q bookworm /etc/os-release && echo libldap-2.5-0 || echo libldap2)" \
    && rm -rf /var/lib/apt/lists/*
ENV PATH=/opt/rivven/bin:$PATH PYTHONDONTWRITEBYTECODE=1 HOME=/var/lib/rivven
# /dev/shm is writable under --read-only, and empty after each start.
ENV RIVVEN_HEALTH_FILE=/dev/shm/rivven-ready.json RIVVEN_DEV_CLIENTS=/clients
# OpenShift chooses the user, and gives it the group 0.
RUN install -d -o 1000 -g 0 -m 775 /var/lib/rivven /clients
USER 1000:1000
WORKDIR /var/lib/rivven
VOLUME /var/lib/rivven
EXPOSE 9092 9094 9393 19092
STOPSIGNAL SIGTERM
# The first success ends the start period. It is long, so that no engine replaces a broker that recovers its logs.
HEALTHCHECK --interval=10s --timeout=10s --start-period=24h CMD ["rivven", "server", "health"]
ENTRYPOINT ["rivven"]
# With RIVVEN_DEV_HOST and without this file, it starts a development broker: see docs/start/containers.md.
CMD ["server", "--config", "/etc/rivven/rivven.yaml"]

FROM runtime AS slim
COPY --from=without-query /opt/rivven /opt/rivven

FROM runtime AS full
COPY --from=build /opt/rivven /opt/rivven
