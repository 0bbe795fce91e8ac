"""A single broker knows whether it would start again, and its starts prove it right."""

from __future__ import annotations

import json
import shutil
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from urllib.request import urlopen

import pytest
import yaml

from rivven_cli.exits import Exit
from tests.cli.in_process import run_command
from tests.conformance.client import Client
from tests.shipped.broker import BrokerDidNotStart, ShippedBroker
from tests.shipped.command import RIVVEN, execute
from tests.shipped.dev import DevBroker
from tests.shipped.ports import free_port
from tests.shipped.restarts import checked, command, reasons
from tests.shipped.tenants import api_of

pytestmark = [pytest.mark.interop, pytest.mark.slow]


@contextmanager
def replaced(path, content):
    """Gives a file other content, or with None moves it away."""
    aside = path.with_name(f"{path.name}.aside")
    if existed := path.exists():
        path.rename(aside)
    if content is not None:
        path.touch(0o600)
        path.write_bytes(content)
    yield
    path.unlink(missing_ok=True)
    if existed:
        aside.rename(path)


@contextmanager
def configured(broker, **keys):
    before = yaml.safe_load(broker.config_path.read_text())
    broker.change(**keys)
    yield
    for key in keys:
        del broker._config[key]
    broker.change(**before)


@contextmanager
def config_text(broker, text):
    with replaced(broker.config_path, text), pytest.MonkeyPatch.context() as patch:
        patch.setattr(broker, "_write_config", lambda: None)
        yield


@contextmanager
def port_of_another(broker):
    other = socket.create_server(("127.0.0.1", 0))
    with other, configured(broker, metrics={"bind": f"127.0.0.1:{other.getsockname()[1]}"}):
        yield


def port_twice(broker):
    return configured(broker, metrics={"bind": broker.ready["admin"]})


@contextmanager
def file_named(broker, text, section):
    path = broker.directory / "named.yaml"
    with replaced(path, text.encode()), configured(broker, **section(str(path))):
        yield


def stored_user_in_the_file(broker):
    text = f"users: {{admin: {{password_file: {broker.directory / 'password'}}}}}"
    (broker.directory / "password").touch(0o600)
    (broker.directory / "password").write_text("A long pass-word 123")
    return file_named(broker, text, lambda path: {"auth": {"users_file": path}})


def binding_of_no_role(broker):
    text = "bindings: {nobody: ['user:admin']}"
    return file_named(broker, text, lambda path: {"authorization": {"rbac": {"file": path}}})


def joining(broker):
    (secret := broker.directory / "secret").touch(0o600)
    secret.write_text("c2VjcmV0LW9mLXRoaXJ0eS10d28tYnl0ZXMtMDEyMzQ=")
    section = {"listener": {"bind": f"127.0.0.1:{free_port()}"}, "secret": f"file:{secret}"}
    return configured(broker, cluster=section | {"join": [f"127.0.0.1:{free_port()}"]})


@contextmanager
def flipped(path, position):
    def flip():
        with path.open("r+b") as file:
            file.seek(position)
            byte = file.read(1)[0]
            file.seek(position)
            file.write(bytes([byte ^ 0xFF]))

    flip()
    yield
    flip()


@contextmanager
def partitions_unmounted(broker):
    folder = broker.data / "partitions"
    aside = folder.rename(broker.directory / "partitions")
    folder.mkdir()
    yield
    shutil.rmtree(folder)
    aside.rename(folder)


FAULTS = {
    "private key gone": (lambda b: replaced(b.pki.key, None), "server.key"),
    "port of another": (port_of_another, "cannot listen on"),
    "node id": (lambda b: configured(b, node={"id": 7}), "belongs to node 1, this is node 7"),
    "file gone": (lambda b: config_text(b, None), "rivven.yaml"),
    "file broken": (lambda b: config_text(b, b"listeners: ["), "rivven.yaml"),
    "port twice": (port_twice, "cannot listen on"),
    "other directory": (lambda b: configured(b, data_dir=str(b.directory / "other")), "data is in"),
    "identity gone": (lambda b: replaced(b.data / "identity.json", None), "identity file is missing"),
    "journal gone": (lambda b: replaced(b.data / "metadata.journal", None), "journal is missing"),
    "journal damaged": (lambda b: flipped(b.data / "metadata.journal", 30), "journal is damaged"),
    "ends damaged": (lambda b: flipped(b.data / "durable-ends", 0), "durable-ends"),
    "secret cut short": (lambda b: replaced(b.data / "token-hash.key", b"short"), "has 5 bytes"),
    "partitions unmounted": (partitions_unmounted, "may not be mounted"),
    "user twice": (stored_user_in_the_file, "in the users file and in the metadata"),
    "no such role": (binding_of_no_role, "nobody"),
    "audit folder": (
        lambda b: configured(b, audit={"log_path": str(b.directory / "no/such/audit.log")}),
        "audit output cannot be opened",
    ),
    "audit topic": (
        lambda b: configured(b, audit={"output": [{"type": "topic", "topic": "orders"}]}),
        "cannot be the audit topic",
    ),
    "joining": (joining, "data of a single node"),
}
MARKS = {"joining": [pytest.mark.cluster]}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("restarts")) as made:
        with Client(made.connection()) as client:
            client.produced(client.create_topic("orders"), b"old")
        yield made


def verdict_in_metrics(broker):
    names = ("would_start", "would_fail", "unreachable", "unknown")
    [name] = [each for each in names if broker.metric(f'rivven_restart_verdict{{verdict="{each}"')]
    return name


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[*MARKS.get(name, ()), *[pytest.mark.nightly] * (number > 1)])
        for number, name in enumerate(FAULTS)
    ],
)
def test_start_fails_after_the_verdict_would_fail_and_succeeds_after_would_start(broker, name):
    fault, words = FAULTS[name]
    with fault(broker):
        [node] = checked(broker, Exit.CLUSTER).values()
        assert node["verdict"] == "would_fail" and words in reasons(node), node
        broker.kill()
        with pytest.raises(BrokerDidNotStart, match="exit code"):
            broker.start()
    broker.start()
    assert checked(broker)[1]["verdict"] == "would_start"
    with Client(broker.connection()) as client:
        assert client.list_offset("orders", -1).offset == 1


def test_changes_that_a_start_takes_pass_even_if_listeners_swap_their_ports(broker):
    own = yaml.safe_load(broker.config_path.read_text())
    [listener] = own["listeners"]
    swapped = {"listeners": [listener | own["admin"]], "admin": {"bind": listener["bind"]}}
    with configured(broker, **swapped, metrics={"bind": broker.ready["metrics"]}, node={"rack": "b"}):
        assert checked(broker)[1]["verdict"] == "would_start"
        broker.restart()
    broker.restart()


def test_guard_and_doctor_refuse_a_restart_while_the_probes_stay_green(broker):
    command(broker, "cluster status --wait --within 0")
    with replaced(broker.pki.key, b"hunter2-is-no-key"):
        held = command(broker, "cluster status --wait --within 0", Exit.TIMEOUT).err
        assert "do not restart node 1" in held and "server.key" in held and "--no-restart-check" in held
        status = json.loads(command(broker, "cluster status --wait --no-restart-check -o json").out)
        assert status["whole"] and status["nodes"][0]["restart"]["verdict"] == "would_fail"
        assert "do not restart node 1" in status["advice"][0]["problem"]
        assert "up,do-not-restart" in command(broker, "cluster status").out
        found = json.loads(command(broker, "doctor -o json", Exit.CLUSTER).out)
        assert [each["result"] for each in found if each["check"] == "restart"] == ["failed"]
        assert "hunter2" not in held + json.dumps(found)
        assert verdict_in_metrics(broker) == "would_fail"
        for probe in ("healthz", "livez", "readyz"):
            with urlopen(f"http://{broker.ready['metrics']}/{probe}", timeout=30) as answer:
                assert answer.status == 200
    command(broker, "cluster status --wait")
    assert verdict_in_metrics(broker) == "would_start"


def test_callers_at_the_same_time_all_get_a_verdict(broker):
    def ask(_):
        return api_of(broker).get("/v1/cluster/restart-check")

    with ThreadPoolExecutor(8) as threads:
        answers = list(threads.map(ask, range(8)))
    assert all(each["no_objection"] and each["nodes"][0]["verdict"] == "would_start" for each in answers)


def test_regular_check_says_do_not_restart_unasked_and_says_when_that_is_mended(tmp_path):
    with ShippedBroker(tmp_path, extra={"restart_check_interval_secs": 0.1}).unharmed() as own:
        with replaced(own.config_path, b"surprise: hunter2\nlisteners: [hunter2"):
            own.logs("do not restart this broker")
            assert verdict_in_metrics(own) == "would_fail"
        own.logs("the problem that blocked a restart is fixed")
        line = next(line for line in own.logged().splitlines() if "do not restart" in line)
        assert "ERROR" in line.upper() and str(own.config_path) in line
        assert "hunter2" not in own.logged()


SMALL_CONTAINER = """
import os, pathlib
from rivven.app import host_checks
os.setsid()  # With a terminal, SIGHUP would stop it.
host_checks._memory_limited_cgroups = lambda _: [(pathlib.Path(__file__).parent, 128 << 20)]
from rivven_cli.entry import main
raise SystemExit(main())
"""


@pytest.mark.nightly
def test_broker_whose_memory_limit_has_no_room_for_a_process_still_gives_a_verdict(tmp_path):
    small = ShippedBroker(tmp_path)
    small.program = tmp_path / "limited"
    small.program.write_text(f"#!{sys.executable}{SMALL_CONTAINER}")
    small.program.chmod(0o700)
    (usage := tmp_path / "memory.stat").write_text(f"anon {100 << 20}\n")
    with small.unharmed():
        assert checked(small)[1]["verdict"] == "would_start"
        assert execute([RIVVEN, "server", "reload", "--pid", str(small.pid)]).returncode == 0
        with replaced(small.pki.key, None):
            assert "server.key" in reasons(checked(small, Exit.CLUSTER)[1])
        command(small, "cluster status --wait --within 30")
        with Client(small.connection()) as client:
            client.produced(client.create_topic("orders"), b"the check has harmed nothing")

        usage.write_text(f"anon {127 << 20}\n")
        [node] = checked(small, Exit.CLUSTER).values()
        assert node["verdict"] == "unknown" and "the memory limit leaves 1 MiB" in reasons(node)


@pytest.mark.nightly
def test_development_broker_would_start_again_even_without_its_certificates(tmp_path):
    with DevBroker(tmp_path) as dev:
        ask = ["--command-config", str(dev.profile), "cluster", "check-restart"]
        assert "would_start" in run_command(ask, 0).out
        (tmp_path / "data/dev/server.key").unlink()
        assert "would_start" in run_command(ask, 0).out
        dev.stop()
        dev.start()
