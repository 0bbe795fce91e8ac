"""Whoever can do something about an end hears of it in time, and once."""

from __future__ import annotations

import base64
import json
import os
import re
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import get_args, get_origin

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from pydantic import BaseModel

from rivven.config.models import Config
from rivven.features.bridges.certificate_expiries import CERTIFICATE_PROPERTIES
from rivven.peers.credentials import LiveCredentials
from rivven.peers.tls_config_check import verify_node
from rivven.tls.certificate_settings import HELD, OUTGOING
from rivven.tls.config_verification import verify_config
from rivven.tls.expiry import outgoing_expiries
from rivven.tls.expiry_entries import certificate_expiries
from rivven.tls.material import TlsMaterial
from rivven_connect import source_reports
from rivven_connect.postgres.settings import PostgresTls
from tests.architecture.source import ROOT
from tests.shipped.authority import DAY_S, Authority, Issued
from tests.unit.tls.material import World


async def test_certificate_expiry_warnings_come_at_30_7_and_1_days_and_at_expiry(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    world = World(tmp_path)
    world.write(Authority(seconds=99 * DAY_S).issue(begin=-300 * DAY_S, seconds=40 * DAY_S))
    world.section("one")
    watch = world.tls.expiry
    told = []
    for day in range(43):
        world.clock.ahead_s = day * DAY_S
        caplog.clear()
        watch.refresh()
        watch.refresh()
        told += [(day, record.levelname, re.split(r": | \(", record.message)[1]) for record in caplog.records]
    assert told == [
        (10, "WARNING", "a certificate in the chain expires in 30.0 days"),
        (33, "WARNING", "a certificate in the chain expires in 7.0 days"),
        (39, "ERROR", "a certificate in the chain expires in 24.0 hours"),
        (40, "ERROR", "a certificate in the chain has expired"),
    ]


async def test_replacement_certificate_that_expires_soon_is_warned_of_again(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    world = World(tmp_path)
    world.write(world.root.issue(begin=-85 * DAY_S))
    world.section("one")
    assert "expires in 5.0 days" in caplog.text
    caplog.clear()
    world.write(world.root.issue(begin=-87 * DAY_S, seconds=3 * DAY_S))
    await world.tls.poll_once()
    assert (
        "server.tls.cert_path: a certificate in the chain expires in 3.0 days (CN=localhost)" in caplog.text
    )


async def test_start_with_a_certificate_that_clients_would_refuse_is_reported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    world = World(tmp_path)
    leaf = world.root.issue()
    world.write(Issued(leaf.certificate, leaf.key, (Authority("stranger").certificate,)))
    world.section("one")
    await world.tls.expiry.check_chains()
    path = tmp_path / "leaf.crt"
    assert f"server.tls.cert_path: {path}: certificate 2 issued none of the others" in caplog.messages


async def test_expiry_metrics_include_cas_of_outgoing_connections(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    world = World(tmp_path)
    syslog, issuer = tmp_path / "syslog.crt", tmp_path / "issuer.crt"
    syslog.write_bytes(Authority(seconds=4 * DAY_S).pem)
    issuer.write_bytes(b"nonsense")
    settings = world.settings()
    settings["audit"] = {
        "output": [
            {"type": "file"},
            {"type": "syslog", "address": "127.0.0.1:6514", "transport": "tls", "ca_path": str(syslog)},
        ]
    }
    settings["auth"] = {
        "oidc": {
            "issuers": [
                {
                    "issuer": "https://id.example",
                    "audiences": ["x"],
                    "prefix": "id-",
                    "ca_path": str(issuer),
                }
            ]
        },
        "mtls_mapping": {"prefix": "x-"},
    }
    world.expiries.put("outgoing", await outgoing_expiries(Config.model_validate(settings)))
    assert world.metric("rivven_tls_expiry_days")[("audit.output[1].ca_path",)] == pytest.approx(4, abs=0.01)
    assert "auth.oidc.issuers[0].ca_path: " in caplog.text


async def test_expiry_metrics_follow_cas_added_to_and_removed_from_the_issuers_file(tmp_path: Path) -> None:
    world = World(tmp_path)
    authority, issuers = tmp_path / "issuer.crt", tmp_path / "issuers.yaml"
    authority.write_bytes(Authority(seconds=4 * DAY_S).pem)
    issuer = {"issuer": "https://id.example", "audiences": ["x"], "prefix": "id-", "ca_path": str(authority)}
    settings = world.settings() | {
        "auth": {"oidc": {"issuers_file": str(issuers)}, "mtls_mapping": {"prefix": "x-"}}
    }
    config = Config.model_validate(settings)
    key = ("auth.oidc.issuers_file[0].ca_path",)
    world.expiries.put("outgoing", await outgoing_expiries(config))
    assert key not in world.metric("rivven_tls_expiry_days"), "a file that is not there names nobody"
    for content, known in (({"issuers": [issuer]}, True), ({"issuers": []}, False)):
        issuers.write_text(json.dumps(content))
        world.expiries.put("outgoing", await outgoing_expiries(config))
        days = world.metric("rivven_tls_expiry_days")
        assert (key in days) is known
        assert not known or days[key] == pytest.approx(4, abs=0.01)


@pytest.mark.parametrize(
    ("lifetime_s", "left_s", "due"),
    [
        (DAY_S, DAY_S / 3, False),
        (DAY_S, 2 * 3600, True),
        (3 * DAY_S, DAY_S / 2, False),
        (30 * DAY_S, 5 * DAY_S, False),
        (30 * DAY_S, 3 * DAY_S, True),
        (90 * DAY_S, 15 * DAY_S, False),
        (90 * DAY_S, 11 * DAY_S, True),
        (365 * DAY_S, 31 * DAY_S, False),
        (365 * DAY_S, 29 * DAY_S, True),
        (3600, 600, False),
        (3600, 400, True),
    ],
)
async def test_crl_and_certificate_are_due_by_their_own_lifetime(tmp_path, caplog, lifetime_s, left_s, due):
    world, dates = World(tmp_path), {"begin": left_s - lifetime_s, "seconds": left_s}
    (tmp_path / "crl.pem").write_bytes(world.clients.crl(**dates))
    world.write(world.root.issue(**dates))
    world.section("mtls")
    assert world.metric("rivven_expiry_due")[("crl", "listeners.mtls.tls.crl_path")] == due
    assert world.metric("rivven_expiry_due")[("certificate", "listeners.mtls.tls.cert_path")] == due
    assert ("listeners.mtls.tls.crl_path: a CRL expires in" in caplog.text) is due
    assert ("listeners.mtls.tls.cert_path: a certificate in the chain expires in" in caplog.text) is due


async def test_short_lived_certificate_hides_no_issuer_that_is_due(tmp_path):
    world = World(tmp_path)
    issuer = Authority("issuing", issuer=world.root, begin=-900 * DAY_S, seconds=20 * DAY_S)
    world.write(issuer.issue(begin=-60, seconds=DAY_S))
    world.section("one")
    listed = [(each.subject, each.is_due(world.clock.now_ms())) for each in world.expiries.all().entries]
    assert listed == [("CN=localhost", False), ("CN=issuing", True)]
    assert world.metric("rivven_tls_expiry_days")[("server.tls.cert_path",)] == pytest.approx(1, abs=0.01)


@pytest.mark.parametrize(
    ("leaf", "why"),
    [
        ({}, None),
        ({"seconds": -60}, "expired"),
        ({"begin": 3600}, "not_valid_yet"),
        ({"addresses": ["192.0.2.1"]}, "wrong_name"),
    ],
)
async def test_list_says_why_a_certificate_is_unusable(tmp_path, leaf, why):
    world = World(tmp_path)
    world.write(world.root.issue(**leaf))
    world.section("one")
    assert [each.why_unusable(world.clock.now_ms()) for each in world.expiries.all().entries] == [why]


def test_bundle_is_unusable_only_without_any_valid_authority():
    ended, valid = Authority("ended", seconds=-60), Authority("valid")

    def why(*authorities):
        first, *_ = certificate_expiries("authority", "ca_path", [each.der for each in authorities], "")
        return first.why_unusable(time.time_ns() // 10**6)

    assert (why(ended, valid), why(ended)) == (None, "expired")


def test_source_connector_reports_the_end_and_the_lifetime_of_a_certificate(tmp_path):
    (tmp_path / "ca.crt").write_bytes(Authority(begin=-DAY_S, seconds=DAY_S).pem + Authority().pem)
    report = source_reports.certificate_expiries(PostgresTls(ca_path=str(tmp_path / "ca.crt")))
    assert report["tls_lifetimes_ms"] == {"ca_path": pytest.approx(2000 * DAY_S, abs=60_000)}
    assert report["tls_ends_at_ms"] == {"ca_path": pytest.approx(1000 * (time.time() + DAY_S), abs=600_000)}


def settings_of(model, where=""):
    """Yields every setting below a model, with its type. `[]` stands for the entries of a list or a map."""
    for name, field in model.model_fields.items():
        inner = list(models_in(field.annotation))
        if not inner:
            yield where + name, str(field.annotation)
        for each, many in inner:
            yield from settings_of(each, f"{where}{name}{'[]' if many else ''}.")


def models_in(annotation, many=False):
    if isinstance(annotation, type) and get_origin(annotation) is None and issubclass(annotation, BaseModel):
        yield annotation, many
    for argument in get_args(annotation):
        yield from models_in(argument, many or get_origin(annotation) in (list, tuple, dict))


NO_CERTIFICATE = re.compile(
    r"(key_path|token_path|jwt_path|schema_path|log_path|_dir|_directory|crl_expired"
    r"|remote\.folder|cluster_id_file"
    r"|users_file|denied_file|issuers_file|(rbac|acl)\.file|output\[]\.path|file\.path|pkcs11\.module)$"
)
"""Files that hold no certificate. The authorities that `issuers_file` names have a test of their own."""


def test_every_setting_that_names_a_certificate_is_in_the_table():
    files = {
        setting
        for setting, kind in settings_of(Config)
        if "Path" in kind
        or re.search(r"(^|_)(ca|cas|certs?|crls?|pem|truststore|keystore)(_|$)", setting.split(".")[-1])
    }
    assert {setting for setting in files if not NO_CERTIFICATE.search(setting)} == {*HELD, *OUTGOING}


def test_every_certificate_of_a_bridge_or_a_source_connector_is_listed():
    source = "".join(path.read_text() for path in (ROOT / "rivven/features/bridges").glob("*.py"))
    assert set(re.findall(r'"([a-z.]+\.pem)"', source)) - {"ssl.key.pem"} == set(CERTIFICATE_PROPERTIES)
    assert set(PostgresTls.__struct_fields__) == {"mode", "key_path", "ca_path", "cert_path"}


def with_every_file(world, source):
    """Settings that name each file of the table, with the key provider `source`."""
    settings, trusted = world.settings(), {"ca_path": str(world.directory / "ca.crt")}
    pair = settings["server"]["tls"]
    other = world.root.issue(key=rsa.generate_private_key(65537, 2048)).write(world.directory, "rsa")
    section = settings["listeners"][2]["tls"] | {
        "certificates": [{"cert_path": str(other[0]), "key_path": str(other[1])}],
        "sni": {"localhost": pair},
    }
    node = world.clients.issue(dns=["node-1.peers.rivven.internal"]).write(world.directory, "node")
    provider = {
        "vault": {"address": "https://127.0.0.1:1", "auth": {"token": "env:TOKEN"}},
        "kms": {"key_id": "alias/x"},
    }
    at = {name: {"key_source": name, name: provider[name] | trusted} for name in provider}
    [other_source] = provider.keys() - {source}
    issuer = {"issuer": "https://id.example", "audiences": ["x"], "prefix": "id-"}
    settings["listeners"][2]["tls"] = section
    return settings | {
        "server": {"tls": section},
        "admin": settings["admin"] | {"tls": section},
        "node": {"id": 1},
        "cluster": {
            "listener": {"bind": "127.0.0.1:5"},
            "secret": "env:SECRET",
            "tls": {"cert_path": str(node[0]), "key_path": str(node[1])} | trusted,
        },
        "audit": {"output": [{"type": "syslog", "address": "127.0.0.1:6", "transport": "tls"} | trusted]},
        "auth": {
            "oidc": {"issuers": [issuer | trusted], "kubernetes": {"audiences": ["x"]} | trusted},
            "mtls_mapping": {"prefix": "x-"},
        },
        "client_metrics": {"endpoint": "https://127.0.0.1:7"} | trusted,
        "storage": {
            "encryption": {"enabled": True, **at[source], "previous": at[other_source]},
            "remote": {"bucket": "records"} | trusted,
        },
    }


@pytest.mark.medium
async def test_every_file_of_the_table_is_in_the_metrics_and_in_verify_config(tmp_path, monkeypatch):
    monkeypatch.setenv("SECRET", base64.b64encode(os.urandom(32)).decode())
    watched, judged = set(), set()
    for source in ("vault", "kms"):
        world = World(tmp_path)
        config = Config.model_validate(with_every_file(world, source))
        tls = TlsMaterial(config, world.clock, world.metrics, world.trail, world.expiries)
        for listener in config.listeners:
            tls.of_listener(listener)
        tls.of_admin()
        LiveCredentials(config.cluster, 1, None, world.clock).report_expiries_to(world.expiries)
        world.expiries.put("outgoing", await outgoing_expiries(config))
        watched |= {
            key for (key,) in world.metric("rivven_tls_expiry_days") | world.metric("rivven_tls_crl_days")
        }
        when = datetime.now(UTC), timedelta(days=1)
        findings = *verify_config(config, *when, None), *verify_node(config, *when)
        judged |= {finding.key for finding in findings if finding.verdict == "ok"}
    assert watched == judged
    in_lists = r"\[\d]|(?<=listeners)\.mtls|(?<=sni)\.localhost"
    assert {re.sub(in_lists, "[]", key) for key in watched} == {*HELD, *OUTGOING}


async def test_files_of_the_trace_exporter_are_listed(tmp_path, monkeypatch):
    world = World(tmp_path)
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_CERTIFICATE", "overridden")
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE", str(tmp_path / "ca.crt"))
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", str(tmp_path / "leaf.crt"))
    assert not (await outgoing_expiries(world.config)).entries
    config = Config.model_validate(world.settings() | {"tracing": {"endpoint": "https://127.0.0.1:7"}})
    assert [(entry.kind, entry.name) for entry in (await outgoing_expiries(config)).entries] == [
        ("authority", "OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE"),
        ("certificate", "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE"),
    ]
