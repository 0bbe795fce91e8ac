"""Compares the files with the cluster, and finds every reason for a refusal before anything changes."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from itertools import takewhile
from typing import cast

import click

from rivven.cluster.metadata.ownership.notes import LEFT, Note
from rivven.errors import RivvenError
from rivven_cli.applying.access import is_suspended, rule_of
from rivven_cli.applying.files import LocatedEntry
from rivven_cli.applying.handlers import HANDLERS, SECTIONS
from rivven_cli.applying.plan_checks import check_quotas, check_rights
from rivven_cli.applying.queues import refuse_overlaps
from rivven_cli.applying.resources import ApplySite, DeclaredResource, PlannedChange, ResourceKey
from rivven_cli.applying.rule_order import RuleOrder, compacts_with_new_key_schema, list_uncompacted_topics
from rivven_cli.applying.rules import RuleHandler
from rivven_cli.applying.sets import (
    Digests,
    NamedSet,
    digest_values,
    is_inside,
    key_of,
    note_listing,
    read_sets,
    read_sets_elsewhere,
    titles_of,
)
from rivven_cli.applying.shared_resources import (
    Conflict,
    Planned,
    describe_members,
    find_conflicts,
    find_spared,
)
from rivven_cli.applying.subjects import SubjectHandler
from rivven_cli.applying.unknown_names import warn_of_unknown_names
from rivven_cli.exits import CommandFailed, Exit, from_client_failure
from rivven_cli.output import did_you_mean, warn
from rivven_client.failure_codes import FailureCode
from rivven_client.failures import ClientFailed, FailureKind, NotAllowed
from rivven_shared.listing import first_lines

_RIGHTS = frozenset({"user", "role", "member", "acl"})
"""Whoever takes one of these out of a file expects access to end, and must be told if it does not."""

_CONFLICTS_SHOWN = 5


class ApplyPlan:
    """The ordered changes of one apply. Planning only reads, and raises CommandFailed or ClientFailed."""

    def __init__(
        self,
        site: ApplySite,
        entries: Sequence[LocatedEntry],
        name: str | None,
        *,
        prune: bool,
        take_over: Collection[str] = (),
    ) -> None:
        self.site = site
        self.handlers = {handler.kind: handler(site) for handler in HANDLERS}
        self.rules = cast(RuleHandler, self.handlers["rule"])
        self.wanted = self._declared_resources(entries)
        self.existing: set[ResourceKey] = set()
        self._suspended: set[ResourceKey] = set()
        self.set: NamedSet | None = None
        """The set that --name names."""
        self.marks: dict[ResourceKey, str] = {}
        """The states of its ownership labels, for the kinds of resources that this version knows."""
        self._neighbours: list[NamedSet] = []
        if name is not None:  # Read the labels first, so that any later step of another apply is detected.
            self._read_ownership_labels(name)
        made = [key for key, state in self.marks.items() if state == "made" and key not in self.wanted]
        planned = self._compute_changes(made if prune else [])
        self._listed = self._collect_needs()
        for key in self._listed.keys() - self.wanted.keys():
            planned.pop(key, None)
        self.kept = [] if prune else [key for key in made if key not in self._listed]
        """The resources that the files no longer need. They stay unless --prune is given."""
        matters = take_over or any(change.before is not None for change in planned.values())
        others = self._read_other_sets() if matters else []
        _warn_of_unknown_sets(take_over, others)
        self.spared = find_spared(planned, others)
        """The resources that --prune leaves, each with the other sets that need it."""
        for key in self.spared:
            del planned[key]
        self._refuse_conflicts(planned, others, take_over)
        self.taken = self._find_taken([each for each in others if each.name in take_over])
        """The resources that --take-over moves into the set, each with its owners so far."""
        self._regranted = self._grant_again(planned)
        self.replaced = self._replace_suspended(planned)
        """The suspended memberships that are granted anew."""
        self.unowned = self._find_unowned(planned)
        """The users and rights that have left the files, and stay because the set has not created them."""
        self.suspended = self._find_suspended(planned)
        """The suspended memberships that stay, of those that the files list or have listed."""
        self.notes = self._list_due_notes(planned, prune=prune)
        """The notes that the set has after this apply."""
        for change in planned.values():
            with self._errors_about(change.key):
                self.handlers[change.key.kind].check(change, planned)
                self._check_not_needed(change)
            if change.wanted is None or "permissions" in change.differing:
                change.add_notes(describe_members(change.key, others))
        with _translating_errors(""):
            check_quotas(site, planned)
            check_rights(site, planned.values())
            changes, own = self._sort_changes(planned)
        for change in changes:
            if change.key in self._suspended and change.wanted is None:
                change.add_notes(["suspended"])
        with _translating_errors("rules: "):
            self.changes = self._place_rules(changes, own)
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

    def _read_ownership_labels(self, name: str) -> None:
        with _translating_errors("--name: "):
            sets = read_sets(self.site, self.site.realm)
        self.set = sets.pop(name, NamedSet(name, self.site.realm))
        self.marks = {key: state for key, state in self.set.marks.items() if key.kind in self.handlers}
        self._neighbours = list(sets.values())

    def _read_other_sets(self) -> list[NamedSet]:
        site = self.site
        if self.set is not None:
            with _translating_errors("--name: "):
                return self._neighbours + read_sets_elsewhere(site)
        with suppress(ClientFailed):  # Without --name, an apply needs neither this right nor the Admin API.
            if site.session.connection.profile.admin_url:
                site.require(site.realm)  # Asking leaves no denial.
                return [*read_sets(site, site.realm).values(), *read_sets_elsewhere(site)]
        return []

    def _collect_needs(self) -> dict[ResourceKey, Digests]:
        """Returns all that the files declare or imply, with the digests of the wanted values."""
        found: dict[ResourceKey, Digests] = {}
        for wanted in self.wanted.values():
            for key, members in self.handlers[wanted.key.kind].list_needs(wanted).items():
                found[key] = {**found.get(key, {}), **digest_values(members)}
        return found

    def _refuse_conflicts(self, planned: Planned, others: list[NamedSet], take_over: Collection[str]) -> None:
        refused: list[Conflict] = []
        for change in (each for each in planned.values() if each.action == "change"):
            overwritten = self.handlers[change.key.kind].list_overwritten(change)
            for conflict in find_conflicts(change, overwritten, self._listed, others):
                if self.set is None:  # Like any other command, an apply without a set changes what it may.
                    warn(f"warning: {self.shown(change.key)}: {conflict.reason}")
                elif against := [each for each in conflict.sets if each.name not in take_over]:
                    refused.append(conflict._replace(sets=against))
                else:
                    change.add_notes([f"overrides {titles_of(conflict.sets)}"])
        if refused:
            reasons = [
                f"{self.wanted[each.change.key].where}: {self.shown(each.change.key)}: {each.reason}"
                for each in refused[:_CONFLICTS_SHOWN]
            ]
            reasons = first_lines(reasons, _CONFLICTS_SHOWN, total=len(refused))
            names = sorted({other.name for each in refused for other in each.sets})
            options = " ".join(f"--take-over {name}" for name in names)
            hint = f"nothing was changed; choose another name or the same values, or add {options}"
            raise CommandFailed("; ".join(reasons), hint, Exit.REFUSED)

    def _find_taken(self, owners: list[NamedSet]) -> dict[ResourceKey, list[NamedSet]]:
        owned = {key for each in owners for key in self._listed.keys() & each.marks.keys()}
        # A killed apply may have claimed what does not exist.
        present = (owned & self.existing).union(self._still_present(owned - self.wanted.keys()))
        return {key: [each for each in owners if key in each.marks] for key in sorted(present)}

    def _grant_again(self, planned: dict[ResourceKey, PlannedChange]) -> set[ResourceKey]:
        """Plans to restore the listed memberships that end with a pruned user, such as one who now logs in
        through an identity provider. Returns their keys.
        """
        found = set()
        for key, wanted in self.wanted.items():
            user = self._user_of(key)
            pruned = key.kind == "member" and user in planned and planned[user].wanted is None
            if pruned and user.name != self.site.user:  # The caller's own deletion is the last step.
                note = "the user is deleted, but the files still list it as a member"
                planned[key] = PlannedChange(key, None, wanted, note=note)
                found.add(key)
        return found

    def _replace_suspended(self, planned: dict[ResourceKey, PlannedChange]) -> set[ResourceKey]:
        """Plans to grant anew the listed memberships that end because the plan creates a leaver's namesake.
        Returns their keys.
        """
        found = set()
        for key in sorted(self._suspended & self.wanted.keys()):
            if any(each in planned and planned[each].before is None for each in self._parts_of(key)):
                note = "it replaces the suspended membership of an earlier user or role of this name"
                planned.setdefault(key, PlannedChange(key, None, self.wanted[key], note=note))
                found.add(key)
        return found

    def _parts_of(self, membership: ResourceKey) -> tuple[ResourceKey, ResourceKey]:
        """Returns the keys of a membership's role and user."""
        role = ResourceKey("role", membership.realm, membership.name.partition(" ")[0])
        return role, self._user_of(membership)

    def _user_of(self, membership: ResourceKey) -> ResourceKey:
        return ResourceKey("user", self.site.tenant, membership.name.partition(" ")[2].removeprefix("User:"))

    def _find_unowned(self, planned: Planned) -> list[ResourceKey]:
        noted = {key_of(note.resource) for note in (self.set.notes if self.set else ())}
        left = {key for key in noted - self._listed.keys() - self.marks.keys() if key.kind in _RIGHTS}
        return [key for key in self._still_present(left) if not self._is_pruned_indirectly(key, planned)]

    def _find_suspended(self, planned: Planned) -> list[ResourceKey]:
        left = [key for key in (*self.kept, *self.spared, *self.unowned) if key.kind == "member"]
        with _translating_errors("members: "):
            present = self.handlers["member"].present(left) if left else {}
        listed = self._suspended.intersection(self.wanted).difference(planned)
        return sorted(listed.union(key for key in left if is_suspended(present.get(key))))

    def _still_present(self, keys: set[ResourceKey]) -> list[ResourceKey]:
        found: set[ResourceKey] = set()
        for kind in {key.kind for key in keys}:
            with _translating_errors(f"{kind}s: "):
                found |= keys & self.handlers[kind].present([key for key in keys if key.kind == kind]).keys()
        return sorted(found)

    def _is_pruned_indirectly(self, key: ResourceKey, planned: Planned) -> bool:
        """Whether this is a membership whose role or user is pruned."""
        return key.kind == "member" and any(
            each in planned and planned[each].wanted is None for each in self._parts_of(key)
        )

    def gets_label(self, change: PlannedChange) -> bool:
        """Whether a set owns the resource after this change, because the change creates it."""
        key = change.key
        # A resource that the operator creates inside a tenant belongs to the tenant.
        for_a_tenant = bool(key.realm) and not self.site.tenant and key.kind not in ("tenant", "namespace")
        return change.before is None and self.handlers[key.kind].labelled and not for_a_tenant

    def _list_due_notes(self, planned: Planned, *, prune: bool) -> set[Note]:
        if self.set is None:
            return set()
        name = self.set.name
        claimable = self.existing & self.wanted.keys()  # The runner confirms these claims.
        owned = {key for key, change in planned.items() if self.gets_label(change)}
        owned.update(key for key, state in self.marks.items() if state == "made" or key in claimable)
        owned.update(self.taken)
        due = {note_listing(name, key, values) for key, values in self._listed.items() if key not in owned}
        # The warning about what has left the files ends once --prune has given it.
        return due | {Note(LEFT, name, str(key)) for key in (() if prune else self.unowned)}

    def _compute_changes(self, pruned: list[ResourceKey]) -> dict[ResourceKey, PlannedChange]:
        planned = {}
        for kind, handler in self.handlers.items():
            keys = dict.fromkeys(key for key in (*self.wanted, *pruned) if key.kind == kind)
            with _translating_errors(f"{kind}s: "):
                present = handler.present(keys) if keys else {}
            self.existing |= present.keys()
            if kind == "member":
                self._suspended = {key for key, state in present.items() if is_suspended(state)}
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
                if is_inside(key, change.key.name):
                    raise ValueError(
                        f"--prune would remove this {change.key.kind}, but {thing.where} declares "
                        f"{self.shown(key)} in it"
                    )

    def _sort_changes(
        self, planned: dict[ResourceKey, PlannedChange]
    ) -> tuple[list[PlannedChange], set[ResourceKey]]:
        """Returns the planned changes in the order of execution, and the keys of the caller's own rights.

        Changes to those and to the caller's user go last, because the other changes need the rights.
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

        def rank(change: PlannedChange) -> tuple[bool, bool, bool, bool, int, int, str]:
            key, deleting = change.key, change.wanted is None
            kind_rank, within = list(self.handlers).index(key.kind), self.handlers[key.kind].rank(key)
            if deleting and key.kind == "member":  # Before users: deleting one removes its memberships.
                kind_rank = len(self.handlers)
            last = key in own, key in own and key.kind == "user"
            sign = -1 if deleting else 1
            return *last, key in self._regranted, deleting, sign * kind_rank, sign * within, change.action

        return sorted(planned.values(), key=rank), own

    def _may_read_rules(self) -> bool:
        with suppress(NotAllowed):
            self.site.require(self.site.namespace, "DESCRIBE")
            return True
        return False

    def _place_rules(self, changes: list[PlannedChange], own: set[ResourceKey]) -> list[PlannedChange]:
        """Moves the changes of data rules to their place, and has the broker judge each revision."""
        rules, subjects = self.rules, cast(SubjectHandler, self.handlers["schema"])
        step = [each for each in changes if each.key.kind == "rule"]
        if not step and not (compacts_with_new_key_schema(changes) and self._may_read_rules()):
            return changes
        order = RuleOrder(self.site, changes, subjects, rules.parse_after(()), rules.parse_after(step))
        changes = order.sort_changes(own)
        if step:
            places = [at for at, each in enumerate(changes) if each.key.kind == "rule"]
            at = places[0]
            uncompacted = list_uncompacted_topics(changes[:at], self.site.namespace)
            first = list(takewhile(lambda each: each.key.kind == "rule", changes[at:]))
            if len(first) < len(places):
                rules.check_together(first, uncompacted)
            rules.check_together(step, uncompacted)
            rules.precedes_schemas = any(map(subjects.gains_versions, changes[at:]))
            if rules.precedes_schemas:
                # The plan has judged the schemas under the masks in force, which are all that readers knew.
                subjects.lift_also([each.key.name for each in step if each.wanted])
        return changes


def _warn_of_unknown_sets(take_over: Collection[str], others: Sequence[NamedSet]) -> None:
    """It is no error, because a set that has handed everything over may be gone at the next run."""
    known = {each.name for each in others}
    for name in sorted(set(take_over) - known):
        suggestion = did_you_mean(name, known)
        warn(f"warning: --take-over {name} takes nothing: there is no other such set{suggestion}")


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
