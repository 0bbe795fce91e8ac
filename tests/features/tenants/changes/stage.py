"""One broker whose places all have the same things, and the making and judging of one change there."""

from __future__ import annotations

import json
import re
import shlex
import socket
import time
from collections import Counter
from contextlib import ExitStack, chdir, closing, contextmanager, suppress
from copy import deepcopy
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote
from uuid import uuid4

import pytest
import yaml

from rivven.cluster.metadata.topic_names import TRAIL_TOPIC
from tests.cli.in_process import run_for_any_result
from tests.conformance.web import web_of
from tests.features.tenants.changes.probe import GUEST
from tests.features.tenants.changes.table import CHANGES, COMMANDS, name_of
from tests.features.tenants.changes.things import (
    ADMINISTRATORS,
    DAY_MS,
    NAMESPACES,
    ROOT,
    TENANTS,
    THINGS,
    Keeper,
    erasure_order,
    mask,
    role_name,
    schema,
    vendor_pem,
)
from tests.features.tenants.changes.ways import PROD, aimed_at, expected_report, is_refused
from tests.features.tenants.isolation.modules import module
from tests.features.tenants.isolation.routes import REST
from tests.features.tenants.isolation.world import PASSWORD, PLAIN
from tests.shipped.broker import ADMIN, NO_RETENTION_CHECK, ShippedBroker
from tests.shipped.client_certificates import ClientAuthority
from tests.shipped.connection import Account, Connection
from tests.shipped.issuer import AUDIENCE, ScriptedIssuer
from tests.shipped.ports import free_port
from tests.shipped.records_http import media_type
from tests.shipped.tenants import make_tenant
from tests.shipped.waiting import until

NAME = "orders"
BYSTANDER = "others"
"""The name of a second thing of each kind, in the places in which changes act."""

EFFECT_SECONDS_MAX = 60

_ACTED_IN = ("", "acme", "acme/default", PROD)

RESTLESS = {
    *("audit-head", "audit-key", "tokens-used"),  # They change by the clock.
    *("producer-ids", "realms-counted", "schemas-counted", "transform-dropped"),  # They count ids.
    *("ending", "shards-cleared"),  # They note how far a deletion has come.
}
"""The kinds of facts that are the broker's own bookkeeping."""

SETTINGS = NO_RETENTION_CHECK | {
    "auto.create.topics.enable": False,
    "connection.failed.authentication.delay.ms": 0,
    "num.partitions": 1,
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
    # Nothing ends by itself during a test.
    "delete.topic.grace.ms": DAY_MS,
    "offsets.retention.check.interval.ms": DAY_MS,
    "transaction.max.timeout.ms": DAY_MS,
}


class Fact(NamedTuple):
    place: str
    kind: str
    text: str


class Result(NamedTuple):
    succeeded: bool
    report: str


class Login(NamedTuple):
    """One credential, as a command's settings and as a caller of routes."""

    settings: dict
    web: object = None


@contextmanager
def staged(directory):
    broker, clients = ShippedBroker(directory, settings=SETTINGS), ClientAuthority(directory / "clients")
    mutual, sasl = clients.required_by(directory), {"protocol": "sasl_ssl", "sasl": ["PLAIN", "OAUTHBEARER"]}
    listeners = {
        PLAIN: {"protocol": PLAIN},
        "sasl_ssl": sasl,
        "prod": sasl | {"namespace": PROD},
        "mutual": {"protocol": "ssl", "tls": mutual},
    }
    broker.change(
        listeners=[
            {"name": name, "bind": "127.0.0.1:0", **deepcopy(keys)} for name, keys in listeners.items()
        ],
        admin={"bind": "127.0.0.1:0", "tls": mutual | {"client_auth": "optional"}},
        auth={"scram": {"iterations": 4096}, "mtls_mapping": {"type": "common_name"}},
        authorization={"super_users": [f"User:{ADMIN}", "User:alice"], "authorizers": ["acl", "rbac"]},
        tenants={"issuer_networks": ["127.0.0.1/32"]},
        limits={"idle_timeout_secs": DAY_MS // 1000},
    )
    port, source = free_port("127.0.0.1"), str(Path(__file__).parents[4])
    broker.patch(
        f"import sys\nsys.path.append({source!r})\n"
        f"from tests.features.tenants.changes.probe import install\ninstall({port})"
    )
    with ScriptedIssuer(broker.pki) as issuer, broker.unharmed(), ExitStack() as keepers:
        yield Stage(broker, port, issuer, clients, keepers)


class Stage:
    def __init__(self, broker, probe_port, issuer, clients, closing_stack):
        self.broker, self._probe_port, self._issuer = broker, probe_port, issuer
        self._folder = broker.directory / "terminal"
        self._folder.mkdir(mode=0o700)
        for tenant in TENANTS:
            make_tenant(broker, tenant, ("prod", "dev"), password=PASSWORD)
        self.keepers = {
            place: closing_stack.enter_context(closing(Keeper(broker, place, issuer.url)))
            for place in (*ROOT, *TENANTS, *NAMESPACES)
        }
        self._admit_users()
        self._furnish()
        self.logins = self._make_logins(clients)
        self._write_files()

    # -- building --------------------------------------------------------------------------------------------

    def _admit_users(self):
        # The root has an `alice` who may do everything, so a login that loses its tenant does harm there.
        self.keepers[""].must("POST", "/v1/users", {"name": "alice", "password": PASSWORD})
        for place in (*ROOT, *TENANTS):
            for name in (NAME, BYSTANDER):
                self.keepers[place].must("POST", "/v1/users", {"name": name + GUEST, "password": PASSWORD})
        trusted = {"issuer": self._issuer.url, "audiences": [AUDIENCE], "prefix": "idp-"}
        trusted["ca_pem"] = self.broker.pki.ca.read_text()
        for tenant in TENANTS:
            self.keepers[tenant].must("POST", f"/v1/tenants/{tenant}/idp-issuers", trusted)
            self.keepers[tenant].must("POST", "/v1/roles/admin/members", {"members": ADMINISTRATORS})

    def _furnish(self):
        for name in (BYSTANDER, NAME):
            for place in (*ROOT, *NAMESPACES):
                self.keepers[place].lay_foundations(name)
            for thing in THINGS.values():
                for place in thing.places:
                    if name == NAME or place in _ACTED_IN:
                        self._make(thing, place, name)

    def _make(self, thing, place, name=NAME):
        keeper = self.keepers[place]
        keeper.ids.setdefault(name, {}).update(thing.make(keeper, name) or {})

    def _make_logins(self, clients):
        broker, web = self.broker, web_of(self.broker)

        def login(account, listener="sasl_ssl"):
            connection = Connection(broker.ready["listeners"][listener], broker.pki.ca, account, "PLAIN")
            return Login(connection.librdkafka(), web.as_user(account))

        logins = {"operator": login(broker.admin)}
        for user in ("alice", "alice@acme", "alice@acme/prod", "alice@acme/dev", "alice@zeta/prod"):
            logins[user] = login(Account(user, PASSWORD))
        for user in ("alice", "alice@acme/dev"):
            logins[f"{user} at prod's listener"] = login(Account(user, PASSWORD), "prod")
        jwt = self._issuer.token("jane", exp=int(time.time()) + DAY_MS // 1000)
        self._write("jane.jwt", jwt)
        for namespace in ("prod", "dev"):
            token = self.keepers[f"acme/{namespace}"].must("POST", "/v1/tokens", {"name": namespace})["token"]
            logins[f"token of {namespace}"] = Login(
                login(Account("token", token)).settings, web.with_token(token)
            )
            bearer = Connection(broker.ready["listeners"]["sasl_ssl"], broker.pki.ca).librdkafka() | {
                "security.protocol": "SASL_SSL",
                "sasl.mechanism": "OAUTHBEARER",
                "sasl.oauthbearer.token.endpoint.url": (self._folder / "jane.jwt").as_uri(),
                "sasl.oauthbearer.extensions": f"namespace=acme/{namespace}",
            }
            logins[f"JWT for {namespace}"] = Login(bearer, web.with_token(jwt))
        mixed = {"admin.token": logins["token of prod"].settings["sasl.password"]}
        logins["alice@acme/dev with the token of prod"] = Login(logins["alice@acme/dev"].settings | mixed)
        files = clients.issue(f"till@{PROD}")
        mutual = Connection(broker.ready["listeners"]["mutual"], broker.pki.ca, client=files)
        logins["certificate of prod"] = Login(mutual.librdkafka(), web.with_certificate(files))
        return logins

    def _write_files(self):
        self._write("schema.avsc", schema(NAME))
        self._write("topics.yaml", yaml.safe_dump({"topics": [{"name": NAME}]}))
        self._write("users.yaml", yaml.safe_dump({"users": [{"name": NAME, "password_file": "password"}]}))
        self._write("rule.yaml", yaml.safe_dump({"rules": [mask(NAME)]}))
        self._write("all-rules.yaml", yaml.safe_dump({"rules": [mask(BYSTANDER), mask(NAME)]}))
        self._write("vendor.pub", vendor_pem(NAME))
        self._write("password", PASSWORD)
        stored = {"sasl.password": f"file:{self._folder / 'password'}", "admin.url": self.broker.admin_url()}
        profiles = {name: self.logins[f"alice@acme/{name}"].settings | stored for name in ("prod", "dev")}
        (self._folder / "rivven").mkdir(mode=0o700)
        self._write("rivven/profiles.yaml", yaml.safe_dump({"default": "dev", "profiles": profiles}))

    def _write(self, name, content):
        path = self._folder / name
        path.touch(0o600)
        path.write_bytes(content if isinstance(content, bytes) else content.encode())

    # -- changing --------------------------------------------------------------------------------------------

    def state(self):
        """All facts, each with the number of times that it is stored."""
        with (
            socket.create_connection(("127.0.0.1", self._probe_port), 120) as probe,
            probe.makefile() as text,
        ):
            facts = [Fact(*fact) for fact in json.load(text)]
        # A tenant's audit topic is made with its first event, and notes refusals too.
        return Counter(fact for fact in facts if fact.kind not in RESTLESS and TRAIL_TOPIC not in fact.text)

    def faults(self, key, way):
        """Makes a change in this way, and undoes it. Returns what is wrong, as sentences."""
        change, place = CHANGES[key], aimed_at(key, way)
        thing, keeper = THINGS[change.thing], self.keepers[place]
        if change.creates:
            thing.remove(keeper, NAME)
        words, before = self.words(way, place, change), self.state()
        result = (self._type if key in COMMANDS else self._send)(key, way, words)
        changed = self._changed_since(before, change.required if result.succeeded else set())
        if changed or change.creates:
            self._undo(thing, {place, *(fact.place for fact in changed)})
        return list(judge(key, way, result, changed))

    def _undo(self, thing, places):
        for place in places & set(thing.places):
            thing.remove(self.keepers[place], NAME)
            self._make(thing, place)

    def _changed_since(self, before, awaited):
        """Some effects follow the answer, such as the markers of an aborted transaction."""
        changed = []

        def is_complete():
            after = self.state()
            changed[:] = [_owned(fact) for fact in (before - after) + (after - before)]
            return awaited <= {fact.kind for fact in changed}

        with suppress(AssertionError):  # `judge` says what is missing.
            until(is_complete, EFFECT_SECONDS_MAX)
        return changed

    def words(self, way, place, change):
        """The values of the words in braces."""
        keeper, tenant = self.keepers[place], place.partition("/")[0] or "acme"
        words = {"name": NAME, "bystander": BYSTANDER, "tenant": tenant, "namespace": place}
        words |= {"chosen": place.partition("/")[2] or None, "issuer": f"{self._issuer.url}/{NAME}"}
        words |= {"role": role_name(place, NAME), "pem": vendor_pem(NAME), **keeper.ids.get(NAME, {})}
        if change.thing == "module":
            words["module"] = module(NAME, 1, uuid4().hex)
            self._write("module.wasm", words["module"])
        if change.thing == "order":
            words["new_order"] = erasure_order(keeper, NAME)
        return words

    def _type(self, key, way, words):
        arguments = CHANGES[key].given.format(**words)
        line = shlex.split(f"--timeout 120 {way.options} {name_of(key)} {arguments}")
        if way.login:
            settings = self.logins[way.login].settings | {"admin.url": self.broker.admin_url()}
            self._write("client.properties", "".join(f"{name}={value}\n" for name, value in settings.items()))
            line += ["--command-config", "client.properties"]
        with chdir(self._folder), pytest.MonkeyPatch.context() as patch:
            for name, value in {"XDG_CONFIG_HOME": str(self._folder), **way.variables}.items():
                patch.setenv(name, value)
            code, printed = run_for_any_result(line)
        return Result(code == 0, printed.out + printed.err)

    def _send(self, key, way, words):
        change, (method, path) = CHANGES[key], key.split()
        carries_records = path.startswith(REST)
        if carries_records:
            path = REST + way.options.removeprefix("/v1") + path.removeprefix(REST)
        elif way.options and not path.startswith("/v1/tenants"):
            path = way.options + path.removeprefix("/v1")
        values = {"tenant": words["tenant"]} | _filled(change.path, words)
        url = re.sub(r"\{(\w+)\}", lambda found: quote(values.get(found[1], NAME), safe=""), path)
        body = _filled(change.given, words) or None
        web = self.logins[way.login].web
        if isinstance(body, bytes):
            web = replace(web, headers={"Content-Type": "application/octet-stream"})
        elif carries_records:
            web, body = replace(web, headers={"Content-Type": media_type("json")}), json.dumps(body).encode()
        answer = web.ask(method, url, body)
        assert answer.status < 500, answer.text
        return Result(answer.status < 300, f"{answer.status} {answer.text.decode()}")


def _filled(value, words):
    """A text that is only one word in braces becomes that word's value, of whatever type."""
    if isinstance(value, dict):
        return {_filled(key, words): _filled(inner, words) for key, inner in value.items()}
    if isinstance(value, list):
        return [_filled(inner, words) for inner in value]
    if not isinstance(value, str):
        return value
    return words[value[1:-1]] if re.fullmatch(r"\{\w+\}", value) else value.format(**words)


def _owned(fact):
    """The tenants that the operator makes and deletes are things of the root."""
    return fact._replace(place="", text=f"{fact.place} {fact.text}") if fact.place.startswith(NAME) else fact


def _reported_places(report):
    return re.findall(
        r"^rivven: (?:also )?acting in the (?:namespace|whole tenant) (\S+)$", report, re.MULTILINE
    )


def judge(key, way, result, changed):
    """Yields what is wrong with the result of a change, and with the facts that it has changed."""
    change, place = CHANGES[key], aimed_at(key, way)
    if is_refused(key, way) and result.succeeded:
        yield f"It is not refused: {result.report}"
    if not is_refused(key, way) and not result.succeeded and not way.may_refuse:
        yield f"It is refused: {result.report}"
    if not result.succeeded:
        yield from (f"It has failed, but has changed {fact}" for fact in changed)
        return
    for fact in changed:
        if fact.place != place:
            yield f"It is meant for {place or 'the root'}, but has changed {fact}"
        elif fact.kind not in change.allowed or not (change.names_no_thing or NAME in fact.text):
            yield f"It has also changed {fact}"
    if missing := change.required - {fact.kind for fact in changed}:
        yield f"It has succeeded, but has changed no {', '.join(sorted(missing))}: {result.report}"
    if key in COMMANDS and (reported := _reported_places(result.report)) != expected_report(key, way):
        yield f"It says that it acts in {reported}, not in {expected_report(key, way)}: {result.report}"
