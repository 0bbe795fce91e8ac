"""Steps on the users of a directory, whose passwords a provider checks. Tenants have no such users.

A change in the directory counts once the broker has looked its users up again. No clock decides when that is:
the broker also asks about the owner of one token in each round, and the test counts those questions.
"""

from __future__ import annotations

from contextlib import closing, contextmanager

from rivven.errors import ErrorCode
from tests.generated.access.administrator import DIRECTORY_USERS, GROUPS
from tests.generated.access.colleague_steps import SetSteps
from tests.generated.access.credential_steps import TokenSteps
from tests.generated.access.inspector import agree
from tests.generated.access.model import Credential, Permission, Rule
from tests.generated.access.rule_steps import RoleSteps, RuleSteps
from tests.generated.access.sessions import SCRAM, Secret, Session
from tests.generated.access.site import OF_DIRECTORY
from tests.generated.access.user_steps import UserSteps
from tests.generated.driver import step
from tests.shipped.connection import Account

_SERVICE = "service"
"""It owns a token, and is in no directory."""


class DirectorySteps(SetSteps, UserSteps, RoleSteps, RuleSteps, TokenSteps):
    def __init__(self, site):
        super().__init__(site)
        self._groups: dict[str, set[str]] = {}
        """Of enabled and disabled users. Like all names in this class, they have no prefix."""
        self._logins = {}
        if site.has_directory_users:
            made = site.command(f"auth token create --name service --owner user:{OF_DIRECTORY}{_SERVICE}")
            self._of_service = Secret(("OAUTHBEARER",), bearer=made["token"])

    def check(self):
        with self._guarding_local_passwords():
            super().check()

    @contextmanager
    def _guarding_local_passwords(self):
        before = len(self.site.folder.asked())
        yield
        local = {name.lower() for name in ("admin", "token", *self.model.users)}
        leaked = [name for name in self.site.folder.asked()[before:] if name.lower() in local or "@" in name]
        agree("the provider has seen the passwords of", leaked, [])

    @step(10)
    def add_directory_user(self):
        self.require(self.site.has_directory_users)
        self._admit(self.pick(set(DIRECTORY_USERS) - set(self._groups)), self.some_groups())

    @step(4)
    def move_directory_user(self):
        name = self._some_enabled_user()
        self._put(name, self._groups[name] ^ {self.pick(GROUPS)})
        self._wait_for_lookups()

    @step(2)
    def disable_or_delete_directory_user(self):
        self._remove(self._some_enabled_user(), deletes=self.chance(0.5))
        self._wait_for_lookups()

    @step(8)
    def enable_directory_user(self):
        name = self.pick(name for name in self._groups if OF_DIRECTORY + name not in self.model.directory)
        self._admit(name, self._groups[name])

    @step(2)
    def make_token_for_a_directory_user(self):
        self.require_room()
        self._give_token(self.pick(self.working("directory")).credential.user)

    @step(1)
    def create_namesake_of_a_principal(self):
        """The steps on local users take it from here."""
        self.add_user(self.pick(self.model.directory - set(self.model.users)), False, self.some_groups())

    @step(1)
    def create_and_delete_namesake_of_a_login(self):
        user = self.pick(self.working("directory")).credential.user
        self._meet_namesake_of_login(user.removeprefix(OF_DIRECTORY))

    @step(1)
    def interrupt_directory(self):
        self.require(self.working("directory"))
        with self._outage():
            if leaves := self.chance(0.3):
                self._remove(self._some_enabled_user(), deletes=False)
        if leaves:
            self._wait_for_lookups()

    @step(3)
    def apply_while_a_user_is_out_of_the_directory(self):
        self._apply_during_absence(self._some_enabled_user(), prune=self.chance(0.5))

    def _apply_during_absence(self, name, *, prune):
        @contextmanager
        def absence():
            groups = self._groups[name]
            self._remove(name, deletes=self.chance(0.5))
            self._wait_for_lookups()
            yield
            self._put(name, groups)
            self._wait_for_lookups()

        self.require(OF_DIRECTORY + name not in self.model.users)
        self.apply_during(absence(), OF_DIRECTORY + name, prune=prune)

    def _some_enabled_user(self):
        return self.pick(self.model.directory).removeprefix(OF_DIRECTORY)

    def _put(self, name, groups):
        self.note(f"the directory has {name} in {sorted(groups)}")
        self._groups[name] = groups
        self.model.put_in_directory(OF_DIRECTORY + name, frozenset(OF_DIRECTORY + each for each in groups))
        self.site.folder.set(**{name: sorted(groups)})

    def _admit(self, name, groups):
        """Whatever spelling the user types, rules know it by the directory's."""
        if name not in self._logins:
            login = Credential("directory", OF_DIRECTORY + name, local=False, of_directory=True)
            account = Account(self.pick([name, name.upper()]), f"{name}-secret")
            self._logins[name] = self.hand_out(login, Secret(("PLAIN",), account))
        self._put(name, groups)
        for mechanism, password in (("PLAIN", "wrong"), (self.pick(SCRAM), f"{name}-secret")):
            with closing(Session(self.site.broker, Secret((mechanism,), Account(name, password)))) as session:
                agree(f"{name} logs in by {mechanism} with {password}", session.connect(mechanism), False)

    def _remove(self, name, deletes):
        self.note(f"the directory {'deletes' if deletes else 'disables'} {name}")
        self.model.remove_from_directory(OF_DIRECTORY + name)
        if deletes:
            del self._groups[name]
            self.site.folder.delete(name)
        else:
            self.site.folder.set(**{name: None})

    def _wait_for_lookups(self):
        """Of three rounds, the second has begun after now and has ended. No older password stays cached."""
        folder = self.site.folder
        before = folder.count_lookups(_SERVICE)
        self.site.broker.until(lambda: folder.count_lookups(_SERVICE) >= before + 3, 120)

    def _give_token(self, owner):
        made = self.run(f"auth token create --name played --owner user:{owner}")
        self.hand_out_api_token(self.model.new_directory_token("api-token", owner, None), made)

    def _open_sessions(self, holder):
        """They replace those that an earlier change may be about to end."""
        holder.session.close()
        holder.session = Session(self.site.broker, holder.session.secret)
        agree(f"{holder.label} logs in", holder.session.connect("PLAIN"), True)
        holder.session.must("GET", "/console/api/me")

    def _check_all(self, holders):
        with self._guarding_local_passwords():
            for holder in holders:
                self.inspector.check_one(holder, self.random.random())

    def _tokens(self):
        return [each for each in self.working() if each.credential.of_directory and each.credential.is_token]

    @contextmanager
    def _outage(self):
        """Only new logins of the directory's users fail, and not as a wrong password does."""
        logins, down = self.working("directory"), self.site.folder.path / "down"
        for holder in logins:
            self._open_sessions(holder)
        self.note("the directory is down")
        down.touch()
        self._wait_for_lookups()
        for holder in logins:
            self.inspector.check_only_old_sessions(holder, self.random, ErrorCode.REQUEST_TIMED_OUT, 503)
        self._check_all([*self._tokens(), *self.working("password")[:1]])
        yield
        self.note("the directory is back")
        down.unlink()

    def _meet_namesake_of_login(self, name):
        """The name is the local user's alone, who is another principal and gets none of the rights."""
        login, local = self._logins[name], self.pick([name, name.title()])
        self._open_sessions(login)
        namesake = self.add_user(local, False, set())
        with self._guarding_local_passwords():
            self.inspector.check_only_old_sessions(
                login, self.random, ErrorCode.SASL_AUTHENTICATION_FAILED, 401
            )
        self._check_all([namesake, *self._tokens()])
        self._delete_local_user(local)

    def _delete_local_user(self, name):
        self.model.delete_user(name)
        self.run(f"user delete {name} --yes")

    def finish(self):
        super().finish()
        if not self.site.has_directory_users:
            return
        self._live_through_everything()
        self._admit("del", set())
        for prune in (True, False):
            self._apply_during_absence("del", prune=prune)
            self._check_all([self._logins["del"]])
        with closing(Session(self.site.broker, self._of_service)) as session:
            agree("the token of a name in no directory logs in", session.connect("OAUTHBEARER"), True)

    def _live_through_everything(self):
        """Chance may have left any of this out. No rule of the history names this user or its groups."""
        model, user = self.model, f"{OF_DIRECTORY}dot"
        crew, temps = f"group:{OF_DIRECTORY}crew", f"group:{OF_DIRECTORY}temps"
        of_crew, own = (
            {"write topic:orders", "read topic:orders", "write topic:payroll"},
            "read topic:payroll",
        )

        def expect(of_login, of_tokens):
            """None is a refusal. The model must say so, and the broker must agree with the model."""
            holders = [each for each in self.inspector.holders if each.credential.user == user]
            for credential in (each.credential for each in holders if each.credential.of_directory):
                held = None
                if model.opens(credential):
                    held = {right for right in (*of_crew, own) if model.holds(credential, right)}
                assert held == (of_tokens if credential.is_token else of_login), credential
            self._check_all(holders)

        self._check_all(self.working("directory"))  # The end of the history has removed rules.
        self.create_acl(True, crew, Permission("topic:orders", "produce"), "*")
        model.roles["crews"] = [Permission("topic:orders", "consume")]
        self.run("role create crews --permission topic:orders:consume")
        self.grant("crews", crew)
        model.policies.add(Rule(True, crew, "topic:payroll", "write"))
        self.write_policies()
        self.create_acl(True, f"user:{user}", Permission("topic:payroll", "consume"), "*")
        self.create_acl(False, temps, Permission("topic:payroll", "consume"), "*")
        self._admit("dot", {"crew"})
        self.make_api_token_as(self._logins["dot"], None)
        self.make_delegation_token_as(self._logins["dot"])
        self._give_token(user)
        expect({*of_crew, own}, {own})
        with self._outage():
            self._put("dot", {"temps"})
        self._wait_for_lookups()
        expect(set(), set())
        self._meet_namesake_of_login("dot")
        self._remove("dot", deletes=False)
        self._wait_for_lookups()
        expect(None, None)
        self._admit("dot", {"crew"})
        expect({*of_crew, own}, {own})
        self.make_api_token_as(self._logins["dot"], None)
        self._give_token(user)
        self._check_all(self._tokens()[-2:])
        self.add_user(user, False, set())
        expect(None, None)
        self._delete_local_user(user)
        expect({*of_crew, own}, None)
