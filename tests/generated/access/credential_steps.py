"""Steps on tokens, JWTs and client certificates, and on their revocations."""

from __future__ import annotations

import time
from contextlib import closing
from copy import copy
from dataclasses import replace
from datetime import UTC, datetime

from tests.conformance import delegation
from tests.generated.access.administrator import COMMON_NAME, SUBJECT, USERS, Administrator
from tests.generated.access.inspector import agree
from tests.generated.access.model import Credential, Permission
from tests.generated.access.sessions import NAMESPACE, SCRAM, TENANT, Secret, Session
from tests.generated.access.site import NAMES, OF_CERTIFICATES, OF_PROVIDER
from tests.generated.driver import step
from tests.shipped.connection import Account

_LOGINS = ("password", "directory", "jwt", "certificate")


class TokenSteps(Administrator):
    @step(3)
    def make_token_for_a_user(self):
        self.require_room()
        users = self.model.users
        owner = self.pick(name for name in USERS if name not in users or users[name].enabled)
        scope = self._some_scope()
        options = "".join(f" --scope '{entry}'" for entry in _written(scope))
        spelling = owner if self.chance(0.3) else self.spelled(f"user:{owner}")
        made = self.run(f"auth token create --name played --owner {spelling}{options}")
        token = Credential("api-token", owner, local=owner in users, early=owner not in users, scope=scope)
        self.hand_out_api_token(token, made)

    @step(4)
    def make_own_api_token(self):
        self.require_room()
        self.make_api_token_as(self._some_maker(), self._some_scope())

    def make_api_token_as(self, maker, scope):
        body = {"name": "played"} | ({"scope": _written(scope)} if scope else {})
        self.note(f"{maker.label} makes {body}")
        made = maker.session.must("POST", "/v1/tokens", body)
        self.hand_out_api_token(self._token_of(maker.credential, "api-token", scope), made | made["info"])

    @step(2)
    def make_delegation_token(self):
        self.require_room()
        self.make_delegation_token_as(self._some_maker())

    def make_delegation_token_as(self, maker):
        self.note(f"by {maker.label}")
        with closing(Session(self.site.broker, maker.session.secret)) as session:
            assert session.connect(session.secret.mechanisms[0])
            made = delegation.made(session.kafka)
        secret = Secret(SCRAM, delegation.account_of(made), delegated=True)
        self.hand_out(self._token_of(maker.credential, "delegation-token", None), secret, made.token_id)

    @step(8)
    def exchange_token(self):
        self.require(self.site.in_tenant)
        maker, topic = self.pick(self.working("password", "jwt", "api-token")), self.pick(NAMES)
        self.require(len(self.working("exchanged-token")) < 3)
        origin, resource = maker.credential, f"topic:{topic}"
        wanted = {"write": Permission(resource, "produce"), "read": Permission(resource, "consume")}
        # Policies decide each request of the token, and not its scope.
        without_policies = copy(self.model)
        without_policies.policies = set()
        held = [wanted[each] for each in wanted if without_policies.holds(origin, f"{each} {resource}")]
        self.require(held or self.chance(0.2))
        body = {"requested": ["stream.publish", "stream.subscribe"]}
        body["resources"] = [f"stream:{NAMESPACE}/{topic}"]
        self.note(f"{maker.label} asks for {topic}, and holds {held}")
        answer = maker.session.ask("POST", f"/v1/tenants/{TENANT}/token/exchange", body)
        agree("the exchange answers", answer.status, 200 if held else 403, answer.text)
        if held:
            token = replace(origin, kind="exchanged-token", scope=held, origin=origin)
            if origin.local and not origin.early:
                token.fixed_groups = frozenset(self.model.users[origin.user].groups)
            self.hand_out(token, Secret(("OAUTHBEARER",), bearer=answer.json["access_token"]))

    @step(1)
    def rotate_token(self):
        holder = self.pick(self.working("api-token"))
        made = self.run(f"auth token rotate {holder.handle}")
        self.hand_out_api_token(replace(holder.credential), made)
        holder.credential.ended = True

    @step(2)
    def revoke_token(self):
        holder = self.pick(self.working("api-token", "delegation-token"))
        named = self.pick([holder.handle, holder.session.secret.bearer or holder.handle])
        self.note(holder.label)
        self.run(f"auth token revoke {named} --yes")
        holder.credential.ended = True

    def _some_maker(self):
        return self.pick(
            holder
            for holder in self.working(*_LOGINS)
            if self.model.holds(holder.credential, f"undenied create-tokens user:{holder.credential.user}")
        )

    def _some_scope(self):
        if self.chance(0.6):
            return None
        return [self.some_permission(), self.pick([self.some_permission(), self.pick(self.model.roles)])]

    def hand_out_api_token(self, token, made):
        by_scram = Secret(
            (*SCRAM, "OAUTHBEARER"), Account(f"rivven-token:{made['id']}", made["kafka_password"])
        )
        by_plain = Secret(("PLAIN",), Account("token", made["token"]))
        self.hand_out(token, replace(self.pick([by_scram, by_plain]), bearer=made["token"]), made["id"])

    def _token_of(self, login, kind, scope):
        """Only a JWT or a certificate ties a token to the very login that made it."""
        if login.of_directory:
            return self.model.new_directory_token(kind, login.user, scope)
        return Credential(kind, login.user, login.local, scope=scope, origin=None if login.local else login)


def _written(scope):
    return [f"role:{entry}" if isinstance(entry, str) else ":".join(entry) for entry in scope or ()]


class RevocationSteps(Administrator):
    def __init__(self, site):
        super().__init__(site)
        self._began = int(time.time()) - 3600
        self._issued: dict[Credential, int] = {}

    @step(4)
    def issue_jwt(self):
        self.require(len(self.working("jwt")) < 2)
        groups, number = sorted(self.some_groups()), next(self.numbers)
        claims = {"groups": groups, "jti": f"jwt-{number}", "iat": self._began + 2 * number}
        self.note(f"with {claims}")
        text = self.site.issuer.token(SUBJECT, exp=self._began + 7200, **claims)
        claimed = frozenset(OF_PROVIDER + group for group in groups)
        jwt = Credential("jwt", OF_PROVIDER + SUBJECT, local=False, claimed_groups=claimed)
        secret = Secret(("OAUTHBEARER",), bearer=text, selects_namespace=self.site.in_tenant)
        self._issued[jwt] = claims["iat"]
        self.model.newest_groups[jwt.user] = claimed
        # The broker learns of the new groups by a login, so that comes before the check of older tokens.
        self.inspector.check_one(self.hand_out(jwt, secret, claims["jti"]), self.random.random())

    @step(6)
    def issue_certificate(self):
        self.require(not self.site.in_tenant and not self.working("certificate"))
        certificate = Credential("certificate", OF_CERTIFICATES + COMMON_NAME, local=False)
        self.hand_out(certificate, Secret(("SSL",), certificate=self.site.authority.issue(COMMON_NAME)))

    @step(2)
    def revoke_jwts(self):
        holder = self.pick(self.working("jwt"))
        issuer = f"--issuer {self.site.issuer.url}{self.pick(['', '/'])}"
        if self.chance(0.5):
            self._revoke(f"--jti {holder.handle} {self.pick([issuer, ''])}", [holder.credential])
            return
        before = self._issued[holder.credential] + 1
        hit = [jwt for jwt, issued in self._issued.items() if issued < before]
        moment = datetime.fromtimestamp(before, UTC).isoformat()
        subject = self.pick([SUBJECT, OF_PROVIDER + SUBJECT])
        self._revoke(f"--subject {subject} {issuer} --issued-before {moment}", hit)

    @step(3)
    def revoke_certificate(self):
        holder = self.pick(self.working("certificate"))
        files = holder.session.secret.certificate
        serial, fingerprint = self._hex(files.serial), self._hex(files.fingerprint)
        name = files.parsed.issuer.rfc4514_string()
        issuer = self.pick([name, name.replace("=", " = "), f"/{name}"])
        if self.by_file():
            line = self.pick(
                [f"sha256:{fingerprint}", f"serial:{serial}", f"serial:{serial} issuer:{issuer}"]
            )
            self.model.denied_lines[line] = [holder.credential]
            self._write_denied()
            return
        ways = [f"--certificate {files.certificate}", f"--fingerprint {fingerprint}", f"--serial {serial}"]
        way = self.pick(ways) if self.chance(0.5) else f"--serial {serial} --issuer '{issuer}'"
        self._revoke(way, [holder.credential])

    @step(1)
    def take_revocation_back(self):
        revocation = self.pick(self.model.revocations)
        del self.model.revocations[revocation]
        self.run(f"revocation delete {revocation} --yes")

    @step(1)
    def remove_denied_line(self):
        del self.model.denied_lines[self.pick(self.model.denied_lines)]
        self._write_denied()

    def _revoke(self, options, hit):
        self.model.revocations[self.run(f"revocation create {options}")["id"]] = hit

    def _write_denied(self):
        """Each line decides about a credential, so the check itself waits for the file."""
        self.note(f"denied: {list(self.model.denied_lines)}")
        self.site.write("denied", "\n".join(["# certificates", *self.model.denied_lines, "# end\n"]))

    def _hex(self, digits):
        """As keytool and the forms of openssl write it."""
        octets = bytes.fromhex(digits.zfill(len(digits) + len(digits) % 2))
        return self.pick([digits, octets.hex().upper(), octets.hex(":"), octets.hex(":").upper()])
