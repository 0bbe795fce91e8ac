"""Compares the files with the cluster, and finds every reason for a refusal before anything changes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager

import click

from rivven.errors import RivvenError
from rivven_cli.applying.access import rule_of
from rivven_cli.applying.files import LocatedEntry
from rivven_cli.applying.handlers import HANDLERS, SECTIONS
from rivven_cli.applying.plan_checks import check_quotas, check_rights
from rivven_cli.applying.queues import refuse_overlaps
from rivven_cli.applying.resources import ApplySite, DeclaredResource, PlannedChange, ResourceKey
from rivven_cli.applying.unknown_names import warn_of_unknown_names
from rivven_cli.applying.unowned_resources import NOTED_KINDS, unowned_label_key, unowned_resources_in
from rivven_cli.exits import CommandFailed, Exit, from_client_failure
from rivven_client.admin import rest
from rivven_client.failure_codes import FailureCode
from rivven_client.failures import ClientFailed, FailureKind


class ApplyPlan:
    """The ordered changes of one apply. Planning only reads, and raises CommandFailed or ClientFailed."""

    def __init__(
        self, site: ApplySite, entries: Sequence[LocatedEntry], name: str | None, *, prune: bool
    ) -> None:
        self.site, self.name = site, name
        self.handlers = {handler.kind: handler(site) for handler in HANDLERS}
        self.wanted = self._declared_resources(entries)
        self.revision = 0
        self.marks: dict[ResourceKey, str] = {}
        """For each resource, the state of the label that records that this named apply set (--name) owns
        it."""
        self.existing: set[ResourceKey] = set()
        self._noted: set[ResourceKey] = set()
        if name is not None:  # Read the labels first, so that any later step of another apply is detected.
            self._read_ownership_labels()
        made = [key for key, state in self.marks.items() if state == "made" and key not in self.wanted]
        planned = self._compute_changes(made if prune else [])
        self.kept = [] if prune else made
        """The resources that the files no longer declare. They stay unless --prune is given."""
        left = self._still_present(self._noted - self.wanted.keys() - self.marks.keys())
        self.unowned = [key for key in left if not self._is_pruned_indirectly(key, planned)]
        """The users and rights that have left the files, and stay because the set has not created them."""
        self.notes = {} if name is None else self._changed_notes(name, prune=prune)
        for change in planned.values():
            with self._errors_about(change.key):
                self.handlers[change.key.kind].check(change, planned)
                self._check_not_needed(change)
        with _translating_errors(""):
            check_quotas(site, planned)
            check_rights(site, planned.values())
            self.changes = self._sort_changes(planned)
        warn_of_unknown_names(site, self.wanted)

    def shown(self, key: ResourceKey) -> str:
        return f"{key.kind} {self.handlers[key.kind].shown(key)}"

    def _errors_about(self, key: ResourceKey) -> AbstractContextManager[None]:
        return _translating_errors(
            f"{self.wanted[key].where + ': ' if key in self.wanted else ''}{self.shown(key)}: "
        )

    def _declared_resources(self, entries: Sequence[LocatedEntry]) -> dict[ResourceKey, DeclaredResource]:
        found: dict[ResourceKey, DeclaredResource] = {}
        for section, entry, where, folder in entries:
            with _translating_errors(f"{where}: "):
                for thing in self.handlers[SECTIONS[section].kind].wanted(entry, folder):
                    thing.where = where
                    first = found.setdefault(thing.key, thing)
                    if (first.members, first.password) != (thing.members, thing.password):
                        raise ValueError(
                            f"{self.shown(thing.key)} is also declared at {first.where}, with different "
                            "values"
                        )
        with _translating_errors(""):
            refuse_overlaps(found)
        return found

    def _read_ownership_labels(self) -> None:
        with _translating_errors("--name: "):
            marks = list(rest.list_marks(self.site.api, realm=self.site.realm))
        own = [each for each in marks if each["set"] == self.name]
        self.revision = min((each["revision"] for each in own), default=0)
        every = {ResourceKey(*each["name"].split(":", 2)): each["state"] for each in own}
        self.marks = {key: state for key, state in every.items() if key.kind in self.handlers}
        self._noted = unowned_resources_in(every)

    def _still_present(self, keys: set[ResourceKey]) -> list[ResourceKey]:
        found: set[ResourceKey] = set()
        for kind in {key.kind for key in keys}:
            with _translating_errors(f"{kind}s: "):
                found |= keys & self.handlers[kind].present([key for key in keys if key.kind == kind]).keys()
        return sorted(found)

    def _is_pruned_indirectly(self, key: ResourceKey, planned: dict[ResourceKey, PlannedChange]) -> bool:
        """Whether this is a membership whose role or user is pruned."""
        if key.kind != "member":
            return False
        role, _, member = key.name.partition(" ")
        user = ResourceKey("user", self.site.tenant, member.removeprefix("User:"))
        return any(
            each in planned and planned[each].wanted is None
            for each in (ResourceKey("role", key.realm, role), user)
        )

    def _changed_notes(self, name: str, *, prune: bool) -> dict[ResourceKey, str]:
        """Returns the new states of the set's notes. A note ends once --prune has named its resource."""
        due = {key for key in self.wanted.keys() & self.existing if key.kind in NOTED_KINDS}
        due -= self.marks.keys()
        if not prune:
            due.update(self.unowned)
        return {
            unowned_label_key(name, key): "claimed" if key in due else "dropped"
            for key in sorted(due ^ self._noted)
        }

    def _compute_changes(self, pruned: list[ResourceKey]) -> dict[ResourceKey, PlannedChange]:
        planned = {}
        for kind, handler in self.handlers.items():
            keys = dict.fromkeys(key for key in (*self.wanted, *pruned) if key.kind == kind)
            with _translating_errors(f"{kind}s: "):
                present = handler.present(keys) if keys else {}
            self.existing |= present.keys()
            for key in keys:
                change = PlannedChange(key, present.get(key), self.wanted.get(key))
                if change.wanted is not None:
                    with self._errors_about(key):
                        handler.complete(change.wanted, change.before)
                if (change.wanted is None) != (change.before is None) or change.differing:
                    planned[key] = change
        return planned

    def _check_not_needed(self, change: PlannedChange) -> None:
        if change.wanted is None and change.key.kind in ("tenant", "namespace"):
            for key, thing in self.wanted.items():
                if f"{key.realm}/".startswith(f"{change.key.name}/"):
                    raise ValueError(
                        f"--prune would remove this {change.key.kind}, but {thing.where} declares "
                        f"{self.shown(key)} in it"
                    )

    def _sort_changes(self, planned: dict[ResourceKey, PlannedChange]) -> list[PlannedChange]:
        """Sorts the planned changes into the order of execution.

        Changes to the caller's own rights and user go last, because the other changes need those rights.
        """
        me, own = f"User:{self.site.user}", set[ResourceKey]()
        for key in [key for key, change in planned.items() if change.before is not None]:
            role, _, member = key.name.partition(" ")
            if key.kind == "member" and member == me:
                whole = ResourceKey("role", key.realm, role)
                if whole in planned and planned[whole].wanted is None:
                    del planned[key]  # Deleting the role removes the membership.
                    key = whole
                own.add(key)
            elif (key.kind, key.name) == ("user", self.site.user) or (
                key.kind == "acl" and rule_of(key).principal == me
            ):
                own.add(key)

        def rank(change: PlannedChange) -> tuple[bool, bool, bool, int, int, str]:
            key, deleting = change.key, change.wanted is None
            kind_rank, within = list(self.handlers).index(key.kind), self.handlers[key.kind].rank(key)
            if deleting and key.kind == "member":  # Before users: deleting one removes its memberships.
                kind_rank = len(self.handlers)
            last = key in own, key in own and key.kind == "user"
            sign = -1 if deleting else 1
            return *last, deleting, sign * kind_rank, sign * within, change.action

        return sorted(planned.values(), key=rank)


@contextmanager
def _translating_errors(about: str) -> Iterator[None]:
    try:
        yield
    except ClientFailed as failure:
        if failure.code == FailureCode.NO_SUCH_ROUTE:
            hint = "nothing was changed; upgrade all nodes, then run `rivven cluster upgrade`"
            raise CommandFailed(
                f"{about}this node's version does not support this request", hint, Exit.REFUSED
            ) from None
        failed = from_client_failure(failure)
        hint = "" if failure.kind in (FailureKind.INVALID, FailureKind.OTHER) else f"; {failed.hint}"
        raise CommandFailed(about + failed.reason, f"nothing was changed{hint}", failed.code) from None
    except (ValueError, RivvenError, click.UsageError) as error:
        reason = getattr(error, "message", str(error))
        raise CommandFailed(about + reason, "nothing was changed", Exit.REFUSED) from None
