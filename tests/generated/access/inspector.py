"""Compares a broker with the model, as the holder of each credential that there ever was.

All probes after every step would take too long. A credential that works sends the everyday ones, some whose
verdict the step has changed, some whose verdict has not been seen yet, and a few more. It produces
and reads over HTTP whenever that verdict has changed.
"""

from __future__ import annotations

import time
from contextlib import closing
from dataclasses import dataclass, field
from functools import cache, partial
from random import Random
from urllib.parse import urlencode

from tests.conformance.wire import Closed
from tests.generated.access.kafka_probes import kafka_probes
from tests.generated.access.model import Credential, Model, kind_of, parse_needs
from tests.generated.access.probes import on_cluster_or
from tests.generated.access.route_probes import route_probes
from tests.generated.access.sessions import Session
from tests.generated.access.site import NAMES, Site

EVERYDAY = ("PRODUCE", "FETCH", "DELETE_TOPICS", "CREATE_TOPICS")
READ_OVER_HTTP = f"/rest/topics/{NAMES[0]}/records?from=earliest"
PATIENCE_SECONDS = 30
"""For what the manual promises within a second, on a machine that may stall."""


class Disagreement(AssertionError):
    """The broker has answered, but not as the model says."""


@dataclass(eq=False)
class Holder:
    """A client with a credential, and what was expected of it at the last check."""

    label: str
    credential: Credential
    session: Session
    handle: str = ""
    """The id by which its token is revoked."""
    standing: object = None
    verdicts: dict = field(default_factory=dict)
    may_be_cut: bool = True
    """Whether the broker has had a reason to end its connection."""


def agree(what, found, expected, detail=""):
    if found != expected:
        raise Disagreement(f"{what}: {found}, but the model says {expected}. {detail}")


class Inspector:
    def __init__(self, site: Site, model: Model):
        self._site, self._model = site, model
        self.holders: list[Holder] = []
        probes = [*kafka_probes(), *route_probes()]
        self._probes = [each for each in probes if (each.in_tenant if site.in_tenant else each.in_root)]
        self.unseen = {(probe, allowed) for probe in self._probes for allowed in (True, False)}

    def begin_anew(self):
        """After a restart, every credential is checked as if it were new."""
        for holder in self.holders:
            holder.session.close()
            holder.standing, holder.verdicts = None, {}

    def check(self, random):
        for holder in self.holders:
            self.check_one(holder, random.random())

    def check_one(self, holder, seed, unseen_max=2):
        """A change of rights counts at once. Only a change of the credential itself may take a moment."""
        model, credential = self._model, holder.credential
        # What has ended is tried again whenever its user comes back.
        user = model.users.get(credential.user)
        standing = (
            model.opens(credential) and model.group_sets(credential),
            bool(user and user.enabled),
            credential.user in model.directory and model.newest_groups[credential.user],
        )
        changed, holder.standing = standing != holder.standing, standing
        holder.may_be_cut |= changed
        deadline = time.monotonic() + (PATIENCE_SECONDS if changed else 0)
        while True:
            try:
                if model.opens(credential):
                    return self._check_working(holder, Random(seed), changed, unseen_max)
                return self._check_refused(holder, Random(seed), changed)
            except Closed:
                agree(f"the connection of {holder.label} has ended", True, holder.may_be_cut)
                assert time.monotonic() < deadline + PATIENCE_SECONDS, f"{holder.label} is cut off every time"
            except Disagreement:
                if time.monotonic() >= deadline:
                    raise
            time.sleep(0.05)

    def check_only_old_sessions(self, holder, random, code, status):
        """A new login gets this error code or HTTP status. Open sessions go on with their rights."""
        session, label = holder.session, holder.label
        agree(f"the old connection of {label} is served", session.is_connected(), True)
        agree(f"the console serves {label}", session.is_in_console(), True)
        everyday = {aim: verdict for aim, verdict in holder.verdicts.items() if aim[0].key in EVERYDAY}
        assert everyday
        self._send(label, session, everyday, random)
        with closing(Session(self._site.broker, session.secret)) as new:
            agree(f"{label} logs in", new.connect("PLAIN"), False)
            agree(f"the listener answers {label}", new.refusal, code)
            reads = ("/v1/topics", "/registry/subjects", READ_OVER_HTTP)
            for request in (*(f"GET {path}" for path in reads), "POST /console/session"):
                method, path = request.split()
                answer = new.send(method, path, None, session.secret.headers)
                found = answer.status
                if "/registry" in path and found == 500 and answer.json["error_code"] == 50003:
                    found = 503  # This is how the registry's protocol says "try again".
                agree(f"{request} answers {label}", found, status, answer.text)

    def _check_refused(self, holder, random, changed):
        session, label = holder.session, holder.label
        holder.verdicts = {}
        if not changed and random.random() > 0.02:
            return
        agree(f"the old connection of {label} is served", session.is_connected(), False)
        agree(f"the console serves {label}", session.is_in_console(), False)
        agree(f"the Admin API answers {label}", session.ask("GET", "/v1/topics").status, 401)
        agree(f"a read over HTTP answers {label}", session.ask("GET", READ_OVER_HTTP).status, 401)
        with closing(Session(self._site.broker, session.secret)) as new:
            for mechanism in session.secret.mechanisms:
                agree(f"{label} logs in by {mechanism}", new.connect(mechanism), False)

    def _check_working(self, holder, random, changed, unseen_max):
        session, label = holder.session, holder.label
        first, second = random.choices(session.secret.mechanisms, k=2)
        if not session.is_connected():
            agree(f"the connection of {label} has ended", True, holder.may_be_cut)
            agree(f"{label} logs in by {first}", session.connect(first), True)
            holder.may_be_cut = changed
        holds = cache(partial(self._model.holds, holder.credential))
        verdicts = {
            (probe, name): is_met(probe.needs, name, holds)
            for probe in self._probes
            if session.secret.can_send(probe.key)
            for name in NAMES
        }

        def some(aims, count):
            return random.sample(aims, min(count, len(aims)))

        all_flipped = [aim for aim in verdicts if verdicts[aim] != holder.verdicts.get(aim, False)]
        flipped = some(all_flipped, 5)
        unseen = {aim[0]: aim for aim in verdicts if (aim[0], verdicts[aim]) in self.unseen}
        chosen = [*flipped, *some(list(verdicts), 1), *some(list(unseen.values()), unseen_max)]
        everyday = [aim for aim in verdicts if aim[0].key in EVERYDAY]
        everyday += [aim for aim in all_flipped if " /rest/" in aim[0].key]
        self._send(label, session, {aim: verdicts[aim] for aim in everyday + chosen}, random)
        if flipped or random.random() < 0.1:
            with closing(Session(self._site.broker, session.secret)) as new:
                agree(f"{label} logs in by {second}", new.connect(second), True)
                self._send(
                    f"{label} on a new connection", new, {aim: verdicts[aim] for aim in chosen[:2]}, random
                )
        conditions = {parse_needs(probe.needs, name)[0][-1] for probe, name in chosen + some(everyday, 1)}
        for condition in sorted(conditions):
            self._explain(holder, condition, holds, random)
        self.unseen -= {(aim[0], verdicts[aim]) for aim in everyday + chosen}
        holder.verdicts = verdicts

    def _send(self, label, session, verdicts, random):
        for (probe, name), expected in verdicts.items():
            allowed, answer = probe.send(session, self._site.ids[name], random)
            detail = f"It needs {probe.needs}. The answer: {answer}"
            agree(f"{probe.key} about {name} is allowed to {label}", allowed, expected, detail)

    def _explain(self, holder, condition, holds, random):
        """The holder asks about itself, or the administrator about it."""
        credential, asker = holder.credential, holder.session
        operation, resource = condition.split()
        if resource == "tenant":
            return
        action = operation if operation == "erase" else operation.upper().replace("-", "_")
        query = {"action": action, "resource": resource}
        by_id = credential.is_token and holder.handle
        if by_id and (asker.secret.delegated or random.random() < 0.5):
            asker = self._site.admin
            query["token_id"] = holder.handle
        elif asker.secret.delegated:
            return
        elif not credential.is_token and random.random() < 0.5:
            asker = self._site.admin
            query["principal"] = f"user:{credential.user}"
            if not credential.of_directory:  # The broker looks a directory's groups up by itself.
                query["groups"] = sorted(credential.claimed_groups)
        answer = asker.must("GET", f"/v1/authz/explain?{urlencode(query, doseq=True)}")
        if kind_of(resource) == "topic" and operation in ("create", "delete"):
            condition = on_cluster_or(operation, resource)
        expected = is_met(condition, "", holds)
        agree(f"explain allows {query} to {holder.label}", answer["allowed"], expected, answer)


def is_met(needs, name, holds):
    return any(all(map(holds, conditions)) for conditions in parse_needs(needs, name))
