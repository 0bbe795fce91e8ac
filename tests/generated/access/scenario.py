"""The whole administrator: all steps, a restart, and an end at which every probe has gone both ways."""

from __future__ import annotations

from contextlib import closing, contextmanager

from tests.generated.access.colleague_steps import FormSteps
from tests.generated.access.credential_steps import RevocationSteps, TokenSteps
from tests.generated.access.directory_steps import DirectorySteps
from tests.generated.access.namespace_steps import NamespaceSteps
from tests.generated.access.rule_steps import RoleSteps, RuleSteps
from tests.generated.access.site import running_site
from tests.generated.access.user_steps import UserSteps
from tests.generated.driver import step


class AccessScenario(UserSteps, RoleSteps, RuleSteps, TokenSteps, RevocationSteps):
    @step(1)
    def restart(self):
        self.site.restart()
        self.inspector.begin_anew()

    def finish(self):
        """A newcomer sends what chance has left out, first without any right and then with all."""
        model, inspector = self.model, self.inspector
        while wide := sorted(acl for acl in model.acls if acl.principal in ("user:*", "role:admin")):
            self.remove_like(wide[0], ["principal"])
        model.policies.clear()
        self.write_policies()
        newcomer = self.add_user("newcomer", in_file=False, groups=set())
        inspector.check_one(newcomer, 0, len(inspector.unseen))
        for role in ("erasers", "managers" if self.site.in_tenant else "admin"):
            self.grant(role, "user:newcomer")
        inspector.check_one(newcomer, 0, len(inspector.unseen))
        assert not [(probe.key, allowed) for probe, allowed in inspector.unseen]


class SharedAccessScenario(DirectorySteps, NamespaceSteps, FormSteps, AccessScenario):
    """Adds a directory, a second namespace, sets and stale forms."""


@contextmanager
def access_scenario(directory, in_tenant=False):
    with running_site(directory, in_tenant) as site, closing(SharedAccessScenario(site)) as scenario:
        yield scenario
