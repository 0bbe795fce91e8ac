"""What security itself costs: logins, and the live load with Cedar, encryption at rest and the audit trail.

Two brokers differ in those three alone. Both have TLS, SCRAM and ACLs, and their client is no super user.
The logins go to the broker that has all three. A feature that is not seen to be in force fails the scenario.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benches.harness import live, logins, measures
from benches.harness.comparisons import Sample
from benches.harness.loads import SECURE, SYNCING, live_run
from benches.harness.report import Report
from benches.harness.sides import Side
from rivven.errors import ErrorCode
from rivven.identity.authenticator import CERTIFICATE_MECHANISM
from rivven.log.wal_format import WAL_NAMES
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, ResourceType
from rivven_client.admin.http import path
from tests.conformance import bearer
from tests.conformance.client import Client, batch, read_all
from tests.shipped import on_disk, trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.client_certificates import ClientAuthority
from tests.shipped.connection import Account
from tests.shipped.tenants import api_of

LOGINS, LIVE = "logins", "security under the live load"
OFF, ON = "all off", "all on"
TRAFFIC = live.Traffic(100, 5_000)
LOGIN_ROUNDS, LIVE_ROUNDS = 3, 6
BUSY_CORES_MIN = 0.8
USER, DEVICE, OPEN_TOPIC, FORBIDDEN_TOPIC = "shop", "till", "open", "payroll"
POLICIES = 200
FORBID = f'@id("payroll") forbid(principal, action, resource == Topic::"{FORBIDDEN_TOPIC}");\n'
PERMIT = (
    '@id("{0}") permit(principal == User::"{0}", action, resource is Topic)'
    ' when {{ context.address.isInRange(ip("127.0.0.0/8")) }};\n'
)


class Site(NamedTuple):
    """A running broker, and its user who may use every topic as far as ACLs go."""

    broker: ShippedBroker
    account: Account


def measure(report: Report, directory: Path, seconds: float, client: Callable = live.java) -> None:
    """`seconds` is the length of a turn of logins. One of the live load is half as long again."""
    directory.mkdir()
    authority = ClientAuthority(directory / "clients")
    with (
        running_site(directory / "off", authority, protected=False) as off,
        running_site(directory / "on", authority, protected=True) as on,
    ):
        _live_load(report, off, on, client, 1.5 * seconds)
        _logins(report, on, authority, seconds)


@contextmanager
def running_site(directory: Path, authority: ClientAuthority, *, protected: bool) -> Iterator[Site]:
    mechanisms = [logins.SCRAM.value, bearer.MECHANISM]
    authorization = {"super_users": ["User:admin"], "authorizers": ["acl"]}
    if protected:
        policies = directory.parent / "policies"
        policies.mkdir()
        users = [USER, DEVICE, *(f"team-{number}" for number in range(POLICIES - 3))]
        (policies / "all.cedar").write_text(FORBID + "".join(map(PERMIT.format, users)))
        authorization |= {"authorizers": ["acl", "cedar"], "cedar": {"policy_dir": str(policies)}}
    settings = {
        "listeners": [
            {"name": SECURE, "bind": "127.0.0.1:0", "protocol": SECURE, "sasl": mechanisms},
            {
                "name": "ssl",
                "bind": "127.0.0.1:0",
                "protocol": "ssl",
                "tls": authority.required_by(directory),
            },
        ],
        "auth": {"mtls_mapping": {"type": "common_name"}},
        "authorization": authorization,
        "storage": {"encryption": {"enabled": protected}},
        "audit": {"enabled": protected},
    }
    with ShippedBroker(directory, extra=settings) as broker:
        with Client(broker.connection()) as admin:
            account = admin.create_user(USER)
            admin.create_topic(OPEN_TOPIC)
            admin.create_topic(FORBIDDEN_TOPIC)
            admin.allow(USER, Operation.ALL, ResourceType.TOPIC, "*")
            admin.allow(USER, Operation.ALL, ResourceType.GROUP, "*")
        yield Site(broker, account)


@contextmanager
def _sampled(broker: ShippedBroker) -> Iterator[Sample]:
    """One turn. The block sets the work that it has done."""
    before, sample = measures.family_seconds(broker.pid), Sample(time.monotonic())
    yield sample
    sample.wall = time.monotonic() - sample.began
    sample.rate = sample.work / sample.wall
    sample.broker = measures.family_seconds(broker.pid) - before
    os.sync()  # What is not synced would be written back during the next turn.
    measures.wait_until_idle(broker.pid)


def _in_turns(rounds: int, turns: dict[str, Callable[[], Sample]]) -> dict[str, list[Sample]]:
    """Every other round goes backwards. A first one warms up, and does not count."""
    samples: dict[str, list[Sample]] = {name: [] for name in turns}
    for number in range(1 + rounds):
        for name in reversed(turns) if number % 2 else turns:
            samples[name].append(turns[name]())
    return {name: found[1:] for name, found in samples.items()}


def _live_load(report: Report, off: Site, on: Site, client: Callable, seconds: float) -> None:
    def turn(broker: ShippedBroker, run: live.Run) -> Sample:
        with _sampled(broker) as sample:
            sample.work, sample.p50, sample.p99 = run(seconds)
        return sample

    with ExitStack() as stack:
        turns = {}
        for name, (broker, account) in {OFF: off, ON: on}.items():
            listeners = {SECURE: [broker.connection(account=account)]}
            side = Side(name, [broker.pid], listeners, wal_files=(broker.data / WAL_NAMES[-1],))
            run = stack.enter_context(live_run(client, TRAFFIC, SYNCING, side))
            turns[name] = partial(turn, broker, run)
        samples = _in_turns(LIVE_ROUNDS, turns)
        _check_protection(off, expected=False)
        _check_protection(on, expected=True)
    figures = (
        ("cost", "processor time", "µs/record", 1),
        ("p50", "delay p50", "ms", 1000),
        ("p99", "delay p99", "ms", 1000),
    )
    for figure, case, unit, divisor in figures:
        pair = measures.Pair(*([getattr(each, figure) for each in samples[name]] for name in (OFF, ON)))
        report.add(LIVE, OFF, case, median(pair.first) / divisor, unit)
        report.add(LIVE, ON, case, median(pair.second) / divisor, unit)
        report.add(LIVE, f"{ON} / {OFF}", case, pair.ratio(), "times")


def _check_protection(site: Site, *, expected: bool) -> None:
    """The broker without protection must fail each check, or that check would show nothing."""
    broker = site.broker
    with Client(broker.connection(account=site.account)) as client:
        refusal = client.produce(FORBIDDEN_TOPIC, batch(b"x")).error_code
        listed = client.call(ApiKey.METADATA, 12, m.MetadataRequest(topics=None)).topics
        [topic] = [each.name for each in listed if len(each.partitions) == TRAFFIC.partitions]
        # A value begins with its time. The rest is the same in all records but the first of a partition.
        filling = read_all(client.fetch(topic, 0).records)[-1].value[8:]
    assert len(filling) == live.RECORD_BYTES - 8
    found = {
        "Cedar": refusal == ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        "encryption": not on_disk.holding(broker.data, filling[:64]),
        "the audit trail": trail.log_of(broker).exists(),
    }
    for feature, in_force in found.items():
        if in_force != expected:
            raise RuntimeError(f"{feature} should be {'on' if expected else 'off'}, and is not")
    if expected:
        _wait_for_event(broker, action="produce", resource=f"topic:{topic}", result="allowed")
        _wait_for_event(broker, action="consume", resource=f"topic:{topic}", result="allowed")
        denial = _wait_for_event(broker, resource=f"topic:{FORBIDDEN_TOPIC}", result="denied")
        assert denial["details"]["engine"] == "cedar", denial


def _wait_for_event(broker: ShippedBroker, **fields: str) -> trail.Event:
    return trail.wait_for(broker, lambda event: fields.items() <= event.items())[0]


def ways_to_log_in(site: Site, authority: ClientAuthority) -> dict[str, logins.Login]:
    """By the mechanism's name in metrics and audit events."""
    broker, account = site
    token = api_of(broker, account).post(path("tokens"), {"name": "logins"})["token"]
    with_certificate = broker.connection("ssl").with_certificate(authority.issue(DEVICE))
    ways = {
        logins.SCRAM.value: (broker.connection(), partial(logins.by_scram, account)),
        CERTIFICATE_MECHANISM: (with_certificate, logins.by_certificate),
        bearer.MECHANISM: (broker.connection(), partial(logins.by_token, token)),
    }
    return {mechanism: logins.Login(*way, OPEN_TOPIC) for mechanism, way in ways.items()}


def _logins(report: Report, site: Site, authority: ClientAuthority, seconds: float) -> None:
    broker, ways = site.broker, ways_to_log_in(site, authority)

    def turn(mechanism: str) -> Sample:
        metric = f'rivven_authentications_total{{mechanism="{mechanism}"'
        before = broker.metric(metric, required=False)
        with _sampled(broker) as sample:
            sample.work, sample.client = run(ways[mechanism], seconds)
        if (counted := broker.metric(metric) - before) != sample.work:
            raise RuntimeError(f"the broker has counted {counted} of {sample.work} logins by {mechanism}")
        return sample

    for mechanism, way in ways.items():  # The trail is still short, and has not been rotated.
        way.once()
        user = DEVICE if mechanism == CERTIFICATE_MECHANISM else USER
        _wait_for_event(
            broker, action="login", result="success", mechanism=mechanism, principal=f"user:{user}"
        )
    with logins.clients() as run:
        samples = _in_turns(LOGIN_ROUNDS, {mechanism: partial(turn, mechanism) for mechanism in ways})
    for case, found in zip(("SCRAM-SHA-256", "mTLS", "API token"), samples.values(), strict=True):
        report.add(LOGINS, "Rivven", case, median(each.rate for each in found), "logins/s")
        report.add(LOGINS, "Rivven's time", case, median(each.cost for each in found), "µs/login")
        client = median(1e6 * each.client / each.work for each in found)
        report.add(LOGINS, "the clients' time", case, client, "µs/login")
        if (busy := median(each.broker / each.wall for each in found)) < BUSY_CORES_MIN:
            report.note(f"logins by {case} kept Rivven busy on only {busy:.2f} cores, so it could take more")
