"""Steps on users and their groups, by command and in the users file."""

from __future__ import annotations

from tests.generated.access.administrator import GROUPS, USERS, Administrator
from tests.generated.access.model import Credential, User
from tests.generated.access.sessions import NAMESPACE, SCRAM, Secret
from tests.generated.driver import step
from tests.shipped.connection import Account


class UserSteps(Administrator):
    @step(10)
    def create_user(self):
        self.add_user(self.pick(set(USERS) - set(self.model.users)), self.by_file(), self.some_groups())

    def add_user(self, name, in_file, groups):
        self.model.add_user(name, User(self._new_password(), in_file, groups))
        options = "".join(f" --group {group}" for group in sorted(groups))
        return self._store_password(name, f"user create {name}{options}", SCRAM)

    @step(2)
    def change_password(self):
        name = self.pick(self.model.users)
        self.model.change_password(name, self._new_password())
        line = self.pick([f"user passwd {name}", f"user create {name} --replace"])
        self._store_password(name, line, self.pick([SCRAM, SCRAM[:1], SCRAM[1:]]))

    def _new_password(self):
        return f"Pass-word-{next(self.numbers)}!"

    def _store_password(self, name, line, mechanisms):
        user = self.model.users[name]
        if user.in_file:
            mechanisms = SCRAM[:1]
            self.write_users()
        else:
            path = self.site.write("password", user.password + self.pick(["", "\n"]))
            only = "" if mechanisms == SCRAM else f" --mechanism {mechanisms[0].lower()}"
            self.run(f"{line}{only} --iterations 4096 --password-file {path}")
        account = Account(f"{name}@{NAMESPACE}" if self.site.in_tenant else name, user.password)
        return self.hand_out(
            Credential("password", name, local=True), Secret((*mechanisms, "PLAIN"), account)
        )

    @step(3)
    def delete_user(self):
        name, user = self.pick(self.model.users.items())
        self.model.delete_user(name)
        self._store(user, f"user delete {name} --yes")

    @step(1)
    def disable_user(self):
        name = self.pick(name for name, user in self.model.users.items() if user.enabled)
        self.model.disable(name)
        self._store(self.model.users[name], f"user disable {name}")

    @step(8)
    def enable_user(self):
        name, user = self.pick(each for each in self.model.users.items() if not each[1].enabled)
        user.enabled = True
        self._store(user, f"user enable {name}")

    @step(4)
    def change_groups(self):
        name, user = self.pick(self.model.users.items())
        group = self.pick(GROUPS)
        user.groups ^= {group}
        option = "--add" if group in user.groups else "--remove"
        self._store(user, f"user groups {name} {option} {self.pick([group, group, f'group:{group}'])}")

    @step(2)
    def change_roles_in_the_users_file(self):
        user = self.pick(user for user in self.model.users.values() if user.in_file)
        user.roles ^= {self.pick(self.model.roles)}
        self.write_users()

    @step(2)
    def pause_while_writing_the_users_file(self):
        name = self.pick(name for name, user in self.model.users.items() if user.in_file)
        user = self.model.users.pop(name)
        self.write_users()
        self.check()
        self.model.users[name] = user
        self.write_users()

    def _store(self, user, line):
        if user.in_file:
            self.write_users()
        else:
            self.run(line)
