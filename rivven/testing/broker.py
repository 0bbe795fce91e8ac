"""`Broker`: a real `rivven server` process for tests, with its own temporary data directory.

The process runs `rivven.testing.server`, which adds fault injection (`faults`). It ends with `stop`, or at
the latest with this process, and leaves nothing behind. Use it from one thread; any thread may inject faults.
"""

from __future__ import annotations

import gc
import json
import os
import secrets
import shutil
import socket
import sys
import tempfile
import threading
import time
import weakref
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rivven import NEEDS_WSL
from rivven.testing.faults import FaultsOnDemand, duration
from rivven.testing.given_plugins import GivenPlugins, register_plugins
from rivven.testing.own_defaults import STARTED
from rivven.testing.processes import LOG_NAME, START_SECONDS_MAX, BrokerProcess
from rivven.testing.tenants import GivenTenants, as_name_list, normalize_tenants, with_groups, with_partitions

if TYPE_CHECKING:
    from rivven_client.connection import Connection
    from rivven_client.consumer.record_reader import Received
    from rivven_client.profile import Profile

ANSWER_SECONDS_MAX = 30.0
"""The timeout of a control command to the broker. Most take a millisecond; ending a full disk, up to a
second."""

ADMINISTRATOR = "rivven-testing"
"""The user that the fixture itself logs in as, where a login is required."""

ITERATIONS = 4096
"""The lowest iteration count that SCRAM allows. Test passwords protect nothing."""

_POLL_SECONDS = 0.005
_RESET_ATTEMPTS = 3

SETTINGS: Mapping[str, object] = {
    "group.initial.rebalance.delay.ms": 0,
    "group.consumer.heartbeat.interval.ms": 500,
    "group.streams.heartbeat.interval.ms": 500,
    "group.streams.initial.rebalance.delay.ms": 0,
    "group.min.session.timeout.ms": 1000,
    "log.wal.enable": False,  # A test with many partitions would pay 128 MiB for it.
    "offsets.topic.num.partitions": 4,
    "transaction.state.log.num.partitions": 4,
}
"""The test broker's default settings, with which a group's first member need not wait for others."""


class BrokerFailed(Exception):
    """The broker did not start, has ended, or cannot be reset; the message ends with its log."""


class Broker(FaultsOnDemand):
    """A test broker. It is plaintext and open to this machine, unless `tls` or `users` is given.

    `users` maps names to passwords. `allow` grants them permissions, as in `{"ann": {"topic:orders":
    ["produce"]}}`; without it they may do everything. `topics` are names, or map names to partition counts;
    `queues` are names of work queues, or map names to groups. `settings` are Kafka broker settings. `tenants`
    are names such as "acme/prod", or map a tenant to its namespaces, or to a mapping of `namespaces`,
    `users`, `topics`, `queues` and `quotas`. A broker with tenants requires a login.

    `config` adds sections of the configuration file, such as those of plug-ins. With a password provider or
    `auth.mechanism`, the broker has TLS and requires a login. `plugins` registers classes that are not
    installed, as in `{"rivven.authorizers": {"mine": Mine}}`.
    """

    def __init__(
        self,
        *,
        topics: Iterable[str] | Mapping[str, int] = (),
        queues: Iterable[str] | Mapping[str, str] = (),
        tls: bool = False,
        users: Mapping[str, str] | None = None,
        allow: Mapping[str, Mapping[str, Sequence[str]]] | None = None,
        settings: Mapping[str, object] | None = None,
        tenants: GivenTenants = (),
        config: Mapping[str, Any] | None = None,
        plugins: GivenPlugins | None = None,
    ) -> None:
        self._config, self._plugins = config or {}, plugins
        for key in ("data_dir", "listeners"):
            if key in self._config:
                raise ValueError(f"the test broker sets {key} itself: leave it out of `config`")
        if self._config.get("auth", {}).keys() & {"password_provider", "mechanism"}:
            tls, users = True, users or {}
        if allow is not None and users is None:
            raise ValueError("`allow` needs `users`: give the users with their passwords")
        if users is not None and ADMINISTRATOR in users:
            raise ValueError(
                f"the user name {ADMINISTRATOR} is reserved for the fixture's own user: choose another"
            )
        self._tenants = normalize_tenants(tenants)
        if self._tenants and users is None:
            users = {}
        self.topics = with_partitions(topics)
        self.queues = with_groups(queues)
        self.bootstrap_servers = ""
        """The address for clients, set once the broker has started."""
        self._admin_url = ""
        self._tls = tls
        self._users = None if users is None else {**users, ADMINISTRATOR: secrets.token_urlsafe()}
        self._allow = allow
        self._settings = {**SETTINGS, **(settings or {})}
        self._own_servers = ""
        """The fixture's own listener, which faults do not affect."""
        self._connections: dict[str | None, Connection] = {}
        self._directory = Path()
        self._process: BrokerProcess | None = None
        self._orders: socket.socket | None = None
        self._one_order = threading.Lock()
        self._end: weakref.finalize[Any, Any] | None = None

    def start(self) -> Broker:
        """Return when clients can connect and the topics are there. Raises BrokerFailed."""
        if sys.platform == "win32":
            raise BrokerFailed(NEEDS_WSL)
        if self._process is not None:
            raise RuntimeError("the broker runs already; stop it before starting it again")
        self._directory = Path(tempfile.mkdtemp(prefix="rivven-testing-"))
        self._end = weakref.finalize(self, shutil.rmtree, self._directory, ignore_errors=True)
        try:
            if self._plugins:
                register_plugins(self._plugins, self._directory)
            self._run()
            self._create_tenants()
            self._create_topics()
        except BaseException:
            self.stop()
            raise
        return self

    def _run(self) -> None:
        ready = self._directory / "ready.json"
        config = self._directory / "rivven.json"  # which is YAML too
        process = self._process = BrokerProcess(self._directory)
        self._orders = process.orders
        self._orders.settimeout(ANSWER_SECONDS_MAX)
        assert self._end is not None
        self._end.detach()
        self._end = weakref.finalize(self, _end, process, self._directory)
        config.write_text(json.dumps(self._with_given_config(self._configuration()), default=os.fspath))
        if self.topics or self.queues:  # Import the client for them while the launcher imports the broker.
            import_module("confluent_kafka.admin")
        process.start()
        deadline = time.monotonic() + START_SECONDS_MAX
        while not ready.exists():
            if process.ended(_POLL_SECONDS) or time.monotonic() > deadline:
                raise BrokerFailed(f"the broker did not start:\n{self._log()}")
        facts = json.loads(ready.read_text())
        addresses = facts["listeners"]
        self._admin_url = f"{'http' if self._users is None else 'https'}://{facts['admin']}"
        self.bootstrap_servers, self._own_servers = addresses["tests"], addresses["fixture"]
        STARTED.add(self)

    def is_named_by(self, addresses: str) -> bool:
        """Whether a value of RIVVEN_SERVERS or RIVVEN_ADMIN_URL leads to this broker."""
        return addresses in (self.bootstrap_servers, self._admin_url)

    @property
    def registry_url(self) -> str:
        """The schema registry's URL. With users it needs TLS and the login from `settings_for`."""
        if self._process is None:
            raise RuntimeError("the broker does not run")
        return f"{self._admin_url}/registry"

    @property
    def log(self) -> str:
        """The broker's log so far."""
        if self._process is None:
            raise RuntimeError("the broker does not run")
        return (self._directory / LOG_NAME).read_text(errors="replace")

    def _log(self) -> str:
        """Returns the last 4,000 characters of the broker's log."""
        return (self._directory / LOG_NAME).read_text(errors="replace")[-4000:]

    def _send_command(self, what: str, **about: Any) -> dict[str, Any]:
        """Sends a control command to the broker process (see `controlled_broker`), and returns its response.

        Raises ValueError if the broker refuses the command.
        """
        if self._process is None or self._orders is None:
            raise RuntimeError("the broker does not run")
        number = secrets.token_hex(8)
        answer: dict[str, Any] = {}
        try:
            with self._one_order:
                self._orders.sendall(json.dumps({"do": what, "number": number, **about}).encode() + b"\n")
                # Skip the responses to earlier commands whose callers stopped waiting.
                while answer.get("number") != number:
                    answer = json.loads(_line(self._orders))
        except OSError as error:
            raise BrokerFailed(
                f"the test broker does not answer on its control socket ({error}):\n{self._log()}"
            ) from None
        if "refused" in answer:
            raise ValueError(answer["refused"])
        return answer

    def stop(self) -> None:
        """End the process and remove its data."""
        if self._connections:
            self._connections = {}
            gc.collect()  # The clients are in reference cycles; free their threads and sockets now.
        self._process = self._orders = None
        if self._end is not None:
            self._end()

    def __enter__(self) -> Broker:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()

    def settings_for(
        self,
        client: str,
        user: str | None = None,
        expires_in: float | None = None,
        *,
        namespace: str | None = None,
        password: str | None = None,
    ) -> dict[str, Any]:
        """The settings with which confluent, aiokafka, kafka-python, java, faststream or faststream-confluent
        connects as `user`, by default as the first one; with `expires_in` by a token that ends after so many
        seconds. A tenant's user is `alice@acme/prod`, or `alice` with `namespace="acme/prod"`.

        With `password`, the client sends that by PLAIN, as a user of a password provider does.
        confluent-registry is for confluent-kafka's `SchemaRegistryClient`."""
        from rivven_client.other_clients import settings_for

        profile = self._profile(self._login(user, namespace), password)
        if expires_in is not None:
            profile = self._with_token(profile, expires_in)
        found = settings_for(client, profile)
        if client == "rivven":
            found |= {"admin_url": profile.admin_url} | (
                {"admin_ca": profile.admin_ca} if profile.admin_ca else {}
            )
        return found

    def _login(self, user: str | None, namespace: str | None) -> str | None:
        if namespace is None:
            return user or next(iter(self._users or ()), None)
        tenant = self._tenants.get(namespace.partition("/")[0])
        if tenant is None:
            raise ValueError(f"the broker was started without a namespace {namespace!r}")
        return f"{user or next(iter(tenant.users))}@{namespace}"

    def _password(self, login: str) -> str:
        user, _, realm = login.rpartition("@")
        name, _, namespace = realm.partition("/")
        tenant = self._tenants.get(name)
        if self._users is not None and login in self._users:
            return self._users[login]
        if tenant and user in tenant.users and (namespace or "default") in tenant.namespaces:
            return tenant.users[user]
        raise ValueError(f"the broker was started without a user {login!r}")

    def _with_token(self, profile: Profile, seconds: float) -> Profile:
        if self._users is None or not self._tls:
            raise ValueError(
                "an expiring login needs a broker with users and tls=True, because it uses a token, which "
                "is only sent over TLS"
            )
        token = self._send_command(
            "token", user=profile.settings["sasl.username"], seconds=duration(seconds)
        )["token"]
        return replace(
            profile, settings={**profile.settings, "sasl.mechanism": "PLAIN", "sasl.password": token}
        )

    def records(self, topic: str, *, namespace: str | None = None) -> list[Received]:
        """The committed records of the topic, up to the first open transaction of each partition."""
        return self._read_records(topic, {}, namespace)

    @contextmanager
    def assert_produces(self, topic: str, *, namespace: str | None = None) -> Iterator[list[Received]]:
        """Asserts that the block writes records to the topic. The yielded list holds them afterwards."""
        from rivven_client.admin.groups import target_offsets
        from rivven_client.failures import ClientFailed, FailureKind

        found: list[Received] = []
        before: dict[int, int] = {}
        try:
            ends = target_offsets(self.connection(namespace), [topic], to="latest")
            before = {partition: offset for (_, partition), offset in ends.items()}
        except ClientFailed as failed:
            if failed.kind is not FailureKind.NOT_FOUND:  # a first record may make the topic
                raise
        yield found
        found += self._read_records(topic, before, namespace)
        assert found, f"nothing was written to {topic}"

    def lag(self, group: str, *, namespace: str | None = None) -> int:
        """How many records the group has yet to read, in the topics of its members and of its commits."""
        from rivven_client.admin.groups import describe_group

        return sum(offset.lag or 0 for offset in describe_group(self.connection(namespace), group).offsets)

    def reset(self) -> int:
        """Restores the initial state without a restart: undoes all clients' changes, and ends all faults.

        Returns the number of removed group members, whose clients may still run and rejoin. Raises
        BrokerFailed.
        """
        from rivven_client.failures import ClientFailed, FailureKind

        members = 0
        for attempts_left in reversed(range(_RESET_ATTEMPTS)):
            try:
                members += self._send_command("reset")["members"]
                self._create_topics()
                break
            except ValueError as refused:
                raise BrokerFailed(f"{refused}\n{self._log()}") from None
            except ClientFailed as failed:
                # The last request of a client that has just closed can create a topic again, with defaults.
                if failed.kind is not FailureKind.EXISTS or not attempts_left:
                    raise
        return members

    def _read_records(self, topic: str, begin: Mapping[int, int], namespace: str | None) -> list[Received]:
        from rivven_client.consumer.record_reader import RecordReader, Start

        reader = RecordReader(self.connection(namespace), [topic], start=Start("earliest"), to_the_end=True)
        try:
            return [record for record in reader if record.offset >= begin.get(record.partition, 0)]
        finally:
            reader.close()

    def _create_tenants(self) -> None:
        """Creates the configured tenants. Raises ValueError if the broker refuses a name or a quota."""
        for name, wanted in self._tenants.items():
            self._send_command(
                "tenant", name=name, namespaces=wanted.namespaces, users=wanted.users, quotas=wanted.quotas
            )

    def _create_topics(self) -> None:
        self._create_topics_and_queues(None, self.topics, self.queues)
        for tenant, wanted in self._tenants.items():
            for namespace in wanted.namespaces:
                self._create_topics_and_queues(f"{tenant}/{namespace}", wanted.topics, wanted.queues)

    def _create_topics_and_queues(
        self, namespace: str | None, topics: Mapping[str, int], queues: Mapping[str, str]
    ) -> None:
        from rivven_client.admin.topics import create_topic
        from rivven_client.jobs.queues import create_queue

        for name, partitions in topics.items():
            if name not in queues:
                create_topic(self.connection(namespace), name, partitions, {}, validate_only=False)
        for name, group in queues.items():
            create_queue(self.connection(namespace), name, group=group, partitions=topics.get(name, 1))

    def connection(self, namespace: str | None = None) -> Connection:
        """Opens a `rivven_client` connection for administration, with all rights in the
        root or in a namespace.
        """
        from rivven_client.connection import Connection

        if self._process is None:
            raise RuntimeError("the broker does not run")
        if namespace not in self._connections:
            own = None if self._users is None else ADMINISTRATOR
            profile = self._profile(own if namespace is None else self._login(None, namespace))
            self._connections[namespace] = Connection(profile.with_servers(self._own_servers))
        return self._connections[namespace]

    @property
    def _protocol(self) -> str:
        return ("sasl_" if self._users is not None else "") + ("ssl" if self._tls else "plaintext")

    def _profile(self, user: str | None, plain_password: str | None = None) -> Profile:
        from rivven_client.profile import Profile

        settings = {"bootstrap.servers": self.bootstrap_servers, "security.protocol": self._protocol}
        if self._tls:
            settings["ssl.ca.location"] = str(self._directory / "pki" / "ca.crt")
        if plain_password is not None:
            if user is None or self._users is None or not self._tls:
                raise ValueError(
                    "`password` needs a broker with TLS and a login, because it is sent by PLAIN"
                )
            settings |= {"sasl.mechanism": "PLAIN", "sasl.username": user, "sasl.password": plain_password}
        elif user is not None:
            settings |= {
                "sasl.mechanism": "SCRAM-SHA-256",
                "sasl.username": user,
                "sasl.password": self._password(user),
            }
        authority = "" if self._users is None or self._tls else str(self._directory / "pki" / "ca.crt")
        return Profile("testing", settings, self._admin_url, admin_ca=authority)

    def _configuration(self) -> dict[str, Any]:
        """Returns the configuration for `rivven server`, and writes the files that it names."""
        found: dict[str, Any] = {
            "data_dir": str(self._directory / "data"),
            "listeners": [
                {"name": name, "bind": "127.0.0.1:0", "protocol": self._protocol}
                for name in ("tests", "fixture")
            ],
            "broker": self._settings,
            "insecure": not (self._tls and self._users is not None),
            "metrics": {"enabled": False},
            "admin": {"bind": "127.0.0.1:0", "console": False},  # Imported only at its first request.
        }
        # The registry takes passwords over TLS only, and callers without a login only without it.
        certificates = self._certificates() if self._tls or self._users is not None else None
        if self._users is not None:
            found["admin"]["tls"] = certificates
        if self._tls:
            clients, own = found["listeners"]
            clients["tls"], own["tls"] = self._certificates_of_clients(), certificates
            if self._users is not None:
                clients["sasl"] = ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"]  # Tokens need PLAIN.
        if self._users is not None:
            everybody = [f"User:{name}" for name in self._users]
            found["auth"] = {"users_file": self._write("users.json", {"users": self._stored_users()})}
            found["authorization"] = {
                "super_users": everybody if self._allow is None else [f"User:{ADMINISTRATOR}"]
            }
        if self._allow is not None:
            found["authorization"]["rbac"] = {"file": self._write("roles.json", _roles(self._allow))}
        return found

    def _with_given_config(self, own: dict[str, Any]) -> dict[str, Any]:
        """Adds `config`, and keeps the fixture's own login and rights."""
        found = _merged(own, self._config)
        if mechanisms := found.get("auth", {}).pop("mechanism", None):
            clients = found["listeners"][0]
            clients["sasl"] += as_name_list(mechanisms)
        if super_users := own.get("authorization", {}).get("super_users"):
            rules = found["authorization"]
            rules["super_users"] = list(dict.fromkeys([*super_users, *rules["super_users"]]))
        return found

    def _write(self, name: str, content: object) -> str:
        path = self._directory / name
        path.touch(mode=0o600)
        path.write_text(json.dumps(content))
        return str(path)

    def _certificates_of_clients(self) -> dict[str, str]:
        """Returns the client listener's TLS files: copies of the server's, which a fault may replace."""
        from rivven.testing.certificates import CERTIFICATE, KEY, install_long_lived

        directory = self._directory / "pki"
        install_long_lived(directory)
        return {"cert_path": str(directory / CERTIFICATE), "key_path": str(directory / KEY)}

    def _certificates(self) -> dict[str, str]:
        from rivven.tls.dev_pki import ensure_dev_pki

        directory = self._directory / "pki"
        directory.mkdir(mode=0o700)
        made = ensure_dev_pki(directory, time.time_ns() // 1_000_000)
        return {"cert_path": str(made.cert_path), "key_path": str(made.key_path)}

    def _stored_users(self) -> dict[str, dict[str, str]]:
        from rivven.protocol.scram import ScramMechanism, derive_verifier, format_verifier

        return {
            name: {
                "password_hash": format_verifier(
                    derive_verifier(
                        ScramMechanism.SCRAM_SHA_256, password, secrets.token_bytes(16), ITERATIONS
                    )
                )
            }
            for name, password in (self._users or {}).items()
        }


def _merged(own: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Merges two configurations section by section. The result shares no mapping with `given`."""
    found = dict(own)
    for key, value in given.items():
        found[key] = _merged(own.get(key) or {}, value) if isinstance(value, Mapping) else value
    return found


def _roles(allow: Mapping[str, Mapping[str, Sequence[str]]]) -> dict[str, Any]:
    """Returns a roles file with one role for each user in `allow`."""
    return {
        "roles": {
            user: {
                "permissions": [
                    {"resource": resource, "actions": as_name_list(actions)}
                    for resource, actions in may.items()
                ]
            }
            for user, may in allow.items()
        },
        "bindings": {user: {"users": [user]} for user in allow},
    }


def _line(connection: socket.socket) -> bytes:
    """Reads from the control socket, and returns the last complete line. Raises OSError."""
    received = b""
    while not received.endswith(b"\n"):
        more = connection.recv(4096)
        if not more:
            raise ConnectionResetError("the test broker closed its control socket")
        received += more
    return received.splitlines()[-1]


def _end(process: BrokerProcess, directory: Path) -> None:
    process.kill()
    shutil.rmtree(directory, ignore_errors=True)
