"""The recipes of docs/start/containers.md, as they are written, under Docker in a virtual machine.

"The host" is that machine. Its client is kcat, and its containers' client is the image's own command.
"""

from __future__ import annotations

import base64
import shlex
import shutil
import sys
import tarfile

import pytest

from tests.architecture.source import ROOT
from tests.deployment.containers import docker_run_recipe, github_recipe, gitlab_recipe, page_block
from tests.deployment.images import image_archive
from tests.deployment.programs import required, run
from tests.deployment.virtual_machine import import_image, system_files, virtual_machine

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(3600)]

IMAGE = page_block("sh", "docker run").split()[-1]
KCAT = "kcat -F clients/host/client.properties"
CONFIGURED = """
data_dir: /var/lib/rivven/data
insecure: true
listeners: [{name: main, bind: "0.0.0.0:9092", advertised: "127.0.0.1:9092", protocol: plaintext}]
"""


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    directory = tmp_path_factory.mktemp("engine")
    archive = image_archive(directory, IMAGE)
    with system_files(
        directory, "docker.io", "docker-cli", "docker-compose", "kcat", "curl", "python3"
    ) as root:
        import_image(root, archive, "moby")
        (root / "etc/docker/daemon.json").write_text('{"features": {"containerd-snapshotter": true}}')
        shutil.copytree(ROOT / "deploy", root / "root/deploy")
        pip = [sys.executable, "-m", "pip", "install", "--require-hashes", "--no-deps", "--only-binary=:all:"]
        pip += ["--python-version=3.13", "--target", root / "opt/testcontainers"]
        run(*pip, "-r", ROOT / "tests/deployment/testcontainers/requirements.lock")
        with virtual_machine(directory, root) as machine:
            yield machine


@pytest.fixture
def host(engine):
    """The machine without containers, networks and volumes."""
    engine.run("docker ps --all --quiet | xargs --no-run-if-empty docker rm --force")
    engine.run("docker network prune --force; docker volume prune --all --force; rm -rf clients")
    return engine


def wait_until_healthy(host, container):
    state = f"docker inspect --format '{{{{.State.Status}}}} {{{{.State.Health.Status}}}}' {container}"
    host.run(f'while [ "$({state})" = "running starting" ]; do sleep 3; done')
    assert host.run(state) == "running healthy\n", host.run(f"docker logs {container} 2>&1")


def client(network, volume):
    """The command `rivven` in a container of its own, which has only the clients' folder."""
    container = f"docker run --rm --no-healthcheck --network {network} --volume {volume}:/clients:ro {IMAGE}"
    return f"{container} --command-config /clients/client.properties"


def check_host_and_container_exchange_records(host, rivven):
    host.run(f"{rivven} topic create orders")
    host.run(f"{rivven} produce orders 'from a container'")
    host.run(f"echo 'from the host' | {KCAT} -P -t orders")
    both = ["from a container", "from the host"]
    assert sorted(host.run(f"{KCAT} -C -t orders -e -q").splitlines()) == both
    assert sorted(host.run(f"{rivven} consume orders --from-beginning --count 2").splitlines()) == both


def check_console(host):
    password = host.run("sed -n 's/^sasl.password=//p' clients/client.properties").strip()
    curl = "curl --silent --show-error --cacert clients/ca.crt"
    console = "https://localhost:9094/console"
    assert "<html" in host.run(f"{curl} --fail --location {console}")
    login = f"{curl} -o /dev/null -w '%{{http_code}}' -H 'Origin: https://localhost:9094' --json {{}}"
    assert host.run(f"{login} --user {shlex.quote(f'admin:{password}')} {console}/session") == "201"
    assert host.run(f"{login} --user admin:wrong {console}/session") == "401"


def test_docker_run_line_serves_the_host_and_its_own_network_and_nobody_else(host):
    host.run(page_block("sh", "docker run"))
    wait_until_healthy(host, "rivven")
    host.run(page_block("sh", "docker cp"))
    rivven = client("app", "rivven-clients")
    check_host_and_container_exchange_records(host, rivven)
    check_console(host)
    assert "orders" in host.run("docker exec rivven rivven topic list")
    assert host.attempt("grep --recursive 'PRIVATE KEY' clients").status == 1
    assert host.attempt("kcat -b 127.0.0.1:9092 -L").status != 0

    host.run("docker network create other")
    address = host.run("docker inspect --format '{{.NetworkSettings.Networks.app.IPAddress}}' rivven").strip()
    connect = f"--entrypoint timeout {IMAGE} 5 bash -c 'exec 3<>/dev/tcp/{address}/19092'"
    assert host.attempt(f"docker run --rm --network app {connect}").status == 0
    assert host.attempt(f"docker run --rm --network other {connect}").status != 0

    wrong_port = host.attempt(f"{rivven} --bootstrap-server rivven:9092 produce orders lost")
    assert wrong_port.status != 0 and "advertise" in wrong_port.errors, wrong_port

    host.run("docker stop rivven")
    assert host.run("docker wait rivven") == "0\n"
    host.run("docker start rivven")
    wait_until_healthy(host, "rivven")
    assert len(host.run(f"{KCAT} -C -t orders -e -q").splitlines()) == 2


def test_compose_file_serves_the_host_and_other_containers(host):
    compose = "docker compose -f deploy/compose.yaml"
    host.run(f"{compose} up --wait")
    host.run(f"{compose} cp rivven:/clients .")
    check_host_and_container_exchange_records(host, client("deploy_default", "deploy_clients"))
    check_console(host)


def test_compose_file_for_three_nodes_keeps_serving_when_one_is_killed(host):
    compose = "docker compose -f deploy/compose-cluster.yaml"
    host.run(f"{compose} up --wait")
    host.run(f"{compose} exec -T rivven-1 rivven cluster status --wait")
    host.run(f"{compose} cp rivven-1:/clients .")
    rivven = client("deploy_default", "deploy_clients")
    check_host_and_container_exchange_records(host, rivven)
    check_console(host)

    host.run(f"{compose} kill rivven-2")
    host.run(f"echo 'with two nodes' | {KCAT} -P -t orders")
    assert "with two nodes" in host.run(f"{rivven} --timeout 60 consume orders --from-beginning --count 3")
    host.run(f"{compose} up --wait")
    host.run(f"{compose} exec -T rivven-2 rivven cluster status --wait")


def start_service(host, recipe):
    """As the runners of GitHub and GitLab do: on a network of the job's, under an alias."""
    options = [f"--env {name}={shlex.quote(value)}" for name, value in recipe.variables.items()]
    options += [f"--publish 127.0.0.1:{outside}:{inside}" for outside, inside in recipe.published.items()]
    host.run("docker network create job")
    place = f"--name service --network job --network-alias {recipe.name}"
    host.run(f"docker run --detach {place} {' '.join(options)} {IMAGE}")
    wait_until_healthy(host, "service")


def test_github_service_serves_a_step_on_the_host(host):
    start_service(host, github_recipe())
    host.run("echo one | kcat -b 127.0.0.1:9092 -P -t orders")
    assert host.run("kcat -b 127.0.0.1:9092 -C -t orders -e -q") == "one\n"


def test_gitlab_service_serves_the_container_of_a_job(host):
    start_service(host, gitlab_recipe())
    host.write("plain.properties", "bootstrap.servers=rivven:19092\nsecurity.protocol=PLAINTEXT\n")
    host.run("mkdir clients; mv plain.properties clients/client.properties")
    rivven = client("job", "$PWD/clients")
    host.run(f"{rivven} topic create orders; {rivven} produce orders one")
    assert host.run(f"{rivven} consume orders --from-beginning --count 1") == "one\n"


def test_testcontainers_snippet_serves_the_host(host):
    kcat = "kcat -b 127.0.0.1:29092 -t orders"
    use = f"import os; os.system('echo one | {kcat} -P && {kcat} -C -e -q && docker port $(docker ps -q)')"
    host.write("snippet.py", page_block("python", "DockerContainer").replace("...", use))
    # Ryuk, which removes forgotten containers, is an image that would have to be pulled.
    variables = "PYTHONPATH=/opt/testcontainers TESTCONTAINERS_RYUK_DISABLED=true"
    printed = host.run(f"{variables} python3 -W error::DeprecationWarning:__main__ snippet.py")
    assert printed.splitlines() == ["one", "9092/tcp -> 127.0.0.1:29092"]


def test_configured_broker_is_healthy_on_a_read_only_root_and_its_volume_needs_its_file(host):
    host.write("/srv/rivven.yaml", CONFIGURED)
    volume = "--read-only --volume data:/var/lib/rivven"
    file = "--volume /srv/rivven.yaml:/etc/rivven/rivven.yaml:ro"
    host.run(f"docker run --detach --name configured {volume} {file} {IMAGE}")
    wait_until_healthy(host, "configured")
    host.run("docker stop configured")

    assert "/etc/rivven/rivven.yaml" in host.attempt(f"docker run --rm {volume} {IMAGE}").errors
    [variable] = docker_run_recipe().variables
    development = host.attempt(f"docker run --rm {volume} --env {variable}=rivven {IMAGE}")
    assert development.status != 0 and "has a configuration file" in development.errors, development


def test_image_of_a_release_keeps_the_health_check_that_docker_has_built(host, tmp_path):
    """Converting Docker's format to OCI's would drop it."""
    required("buildah")
    host.run("mkdir -p small; touch small/file")
    host.write("small/Dockerfile", 'FROM scratch\nCOPY file /\nHEALTHCHECK CMD ["check"]\n')
    for architecture in ("amd64", "arm64"):
        host.run(f"docker build --no-cache --platform linux/{architecture} --tag small small")
        saved = base64.b64decode(host.run("docker save small | base64"))
        (tmp_path / f"{architecture}.tar").write_bytes(saved)
    run("sh", ROOT / "tools/join_images.sh", "joined.tar", IMAGE, "amd64.tar", "arm64.tar", cwd=tmp_path)
    with tarfile.open(tmp_path / "joined.tar") as joined:
        blobs = [joined.extractfile(each).read() for each in joined if each.isfile()]
    assert sum(b'"Healthcheck":{"Test":["CMD","check"]' in blob for blob in blobs) == 2
