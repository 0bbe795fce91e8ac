"""Records who may read a topic at its deletion, so that a restore can tell who would gain access (ADR 0031).

That record is the topic's *note* (`ReadersNote`). To make it, the live authorizers are asked about each
known user, group and scoped token. Policies that depend on the request context cannot be evaluated for
every context, so they are compared by their text.
"""

from __future__ import annotations

import hashlib
import re
import zlib
from collections.abc import Generator, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from fnmatch import fnmatchcase

from msgspec import Struct, json

from rivven.api.realm_security import Realm
from rivven.cluster.metadata.data_rules import masks_on_read
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.tokens import Tokens
from rivven.core.permission_actions import WordError
from rivven.identity.users import Users
from rivven.protocol.namespaces import ROOT_TRANSLATION
from rivven.rights.authorizer import Action, Subject, Verdict
from rivven.rights.authorizer_chain import AuthorizerChain
from rivven.rights.cedar.engine import CedarAuthorizer
from rivven.rights.cedar.validated_policies import Policy
from rivven.rights.cedar.vocabulary import ACTIONS, RESOURCES
from rivven.rights.explain import Explainer
from rivven.rights.roles import RoleDirectory
from rivven.types import WILDCARD, Operation, ResourceType
from rivven_shared.names.hosts import narrowest_around, sample_addresses

NOTE_BYTES_MAX = 8_192
"""The size limit of a deleted topic's record of its readers. Of a longer record only the digest is kept."""

QUESTIONS_MAX = 200_000
"""The most pairs of a principal and a client address that are checked when recording a topic's readers."""

EVERYBODY = "user:*"
UNKNOWN = "unknown"
"""The placeholder for readers of a topic who cannot be listed by name."""

_ELSEWHERE = "192.0.2.255"
"""The placeholder for every client address that no ACL names, from a range reserved for documentation."""
_READ, _DENIED = "+", "-"
"""The values for "may read" and "is denied" in `ReadersNote.rights`. No mask can have these names."""
_TOKENS = ("token:", "bridge:")
_TOPIC = ResourceType.TOPIC
_OTHER_ACTIONS = {name for each, name in ACTIONS.items() if each not in (Operation.READ, Operation.UNMASK)}


class ReadersNote(Struct, frozen=True, omit_defaults=True):
    """A record of who may read a topic name at one moment, for comparison when the topic is restored."""

    rights: dict[str, dict[str, tuple[str, ...]]] = {}
    """Each principal's rights on the topic, by client address: `_DENIED`, or `_READ` and the masks that it
    may bypass.

    A user or group that is missing has the rights of `EVERYBODY`, and a token that is missing has none.
    """
    masks: tuple[str, ...] = ()
    rules: tuple[str, ...] = ()
    """The names of the topic's data rules, without inherited ones."""
    permits: tuple[str, ...] = ()
    forbids: tuple[str, ...] = ()
    """The digests of the authorisation policies that depend on the request's context."""
    digest: str = ""
    """The hash of the other fields, which replaces them if the whole record would be too large to store."""

    def address_key(self, host: str) -> str:
        """Returns the key of `rights` that applies to an address or a range."""
        return host if host in self.rights else narrowest_around(host, self.rights) or _ELSEWHERE

    def of(self, member: str, host: str) -> tuple[str, ...]:
        there = self.rights[self.address_key(host)]
        return there.get(member, () if member.startswith(_TOKENS) else there[EVERYBODY])

    def packed(self) -> bytes:
        whole = zlib.compress(json.encode(self, order="sorted"))
        return whole if len(whole) <= NOTE_BYTES_MAX else ReadersNote(digest=self.compute_digest()).packed()

    def compute_digest(self) -> str:
        return _digest((self.rights, self.permits, self.forbids))


def unpack_readers_note(note: bytes) -> ReadersNote:
    return json.decode(zlib.decompress(note), type=ReadersNote)


class ReaderSurvey:
    """Finds out which current principals may read a topic name, in a namespace (`realm`) or in the root.

    An instance serves one request.
    """

    def __init__(
        self,
        image: MetadataImage,
        root: tuple[AuthorizerChain, RoleDirectory, Users],
        realm: Realm | None,
        now_ms: int,
    ) -> None:
        chain, roles, users = root if realm is None else (realm.chain, realm.roles, realm.users)
        acls = (image if realm is None else realm.metadata.image).acls
        self._image, self._chain, self._users = image, chain, users
        self._names = ROOT_TRANSLATION if realm is None else realm.translation
        self._explainer = Explainer(chain, roles, users, lambda: acls)
        self._by_host = [rule for rule in acls[1] if rule.host != WILDCARD and rule.resource_type is _TOPIC]
        tokens = (image if realm is None else realm.tenant.metadata.image).of(Tokens)
        # A token without a scope counts as its owner.
        self._tokens = {
            f"bridge:{each.consent.name}/{each.token_id}" if each.consent else f"token:{each.token_id}": each
            for each in tokens
            if each.scope is not None and each.state(now_ms) == "active"
            if realm is None or each.namespace in ("", realm.name)
        }
        self._members = [*self._explainer.candidates(), *self._tokens]
        engines = (each for each in chain.engines.values() if isinstance(each, CedarAuthorizer))
        self._policies = [each for engine in engines for each in engine.policies if each.mentions.context]

    def note(self, stored: str, like: ReadersNote | None = None) -> Generator[None, None, ReadersNote]:
        """Returns a record of who may read the topic name `stored` now.

        It also covers the principals, addresses and masks of the earlier record `like`, so that the two can
        be compared.
        """
        name, rules = self._names.local(stored), self._image.rules_covering(stored)
        masks = tuple(sorted(rule.name for rule in rules if masks_on_read(rule)))
        named = (rule for rule in self._by_host if name.startswith(rule.resource_name.removesuffix(WILDCARD)))
        hosts, members = {_ELSEWHERE, *(rule.host for rule in named)}, dict.fromkeys(self._members)
        if like is not None and not like.digest:
            masks = like.masks
            hosts.update(like.rights)
            members |= {member: None for there in like.rights.values() for member in there}
        if len(hosts) * len(members) > QUESTIONS_MAX:
            return ReadersNote(digest=UNKNOWN)
        rights: dict[str, dict[str, tuple[str, ...]]] = {}
        samples = sample_addresses(hosts - {_ELSEWHERE}, _ELSEWHERE)
        for host in hosts:
            address = samples.get(host, samples[WILDCARD])
            there = rights[host] = {EVERYBODY: self._read_rights_of(EVERYBODY, address, name, masks)}
            for member in members:
                with suppress(WordError):  # A rule may name a principal that no session can have.
                    own = self._read_rights_of(member, address, name, masks)
                    if own != (() if member.startswith(_TOKENS) else there[EVERYBODY]):
                        there[member] = own
                yield
        permits = _policy_digests((each for each in self._policies if each.permits), name)
        forbids = _policy_digests((each for each in self._policies if not each.permits), name)
        own_rules = tuple(rule.name for rule in self._image.own_rules_covering(stored))
        return ReadersNote(rights, masks, own_rules, permits, forbids)

    def gained_access(self, before: ReadersNote, stored: str) -> Generator[None, None, dict[str, str]]:
        """Returns, by principal, the access to the topic `stored` that it has now and lacked in `before`.
        What cannot be compared is reported under UNKNOWN."""
        after = yield from self.note(stored, before)
        # A note that was too large keeps only a digest, which can tell "unchanged" and nothing more.
        if after.digest:
            return {UNKNOWN: "there are too many principals and addresses to check"}
        if before.digest:
            same = after.compute_digest() == before.digest
            return {} if same else {UNKNOWN: "the readers were too many to note, and have changed"}
        found = {}
        for host, there in after.rights.items():
            where = "" if host == _ELSEWHERE else f" from {host}"
            groups_read = any(_READ in own for member, own in there.items() if member.startswith("group:"))
            earlier = before.address_key(host)
            for member in {*there, *before.rights[earlier]}:
                had, has = before.of(member, earlier), after.of(member, host)
                if _READ in has and _READ not in had:
                    gain = "reads"
                elif _READ in has and (lifted := sorted({*has} - {*had})):
                    gain = f"reads without the mask {', '.join(lifted)}"
                elif _DENIED in had and not has and groups_read and not self._is_local(member):
                    gain = "is no longer denied, and may read through a group"
                else:
                    continue
                # A gain from any address replaces one that holds for a single address.
                if not where or member not in found:
                    found[member] = gain + where
            yield
        if {*after.permits} - {*before.permits} or {*before.forbids} - {*after.forbids}:
            found[UNKNOWN] = "a policy that depends on the request's context applies differently"
        return found

    def _is_local(self, member: str) -> bool:
        """Whether a principal is a user of this broker, so that all its groups are known here."""
        return member.startswith("user:") and self._users.find(member.removeprefix("user:")) is not None

    def _subject(self, member: str, host: str) -> Subject | None:
        """Returns the subject as which a principal is authorised, or None if it cannot log in."""
        token = self._tokens.get(member)
        if token is not None:
            owner = self._subject(f"user:{token.owner.name}", host)
            return owner and replace(owner, scope=token.scope)
        user = self._users.find(member.removeprefix("user:")) if member.startswith("user:") else None
        if member.startswith(_TOKENS) or (user is not None and not user.enabled):
            return None
        return (
            self._explainer.unprivileged_subject(host)
            if member == EVERYBODY
            else self._explainer.subject(member, host)
        )

    def _read_rights_of(self, member: str, host: str, name: str, masks: tuple[str, ...]) -> tuple[str, ...]:
        if (subject := self._subject(member, host)) is None:
            return ()
        decide = self._chain.decide
        decision = decide(subject, Action(Operation.READ, _TOPIC, name))
        if not decision.allowed:
            return (_DENIED,) if decision.verdict is Verdict.DENY and subject.scope is None else ()
        lifts = (Action(Operation.UNMASK, ResourceType.RULE, mask) for mask in masks)
        return (_READ, *(each.resource_name for each in lifts if decide(subject, each).allowed))


def _digest(value: object) -> str:
    return hashlib.sha256(json.encode(value, order="sorted")).hexdigest()[:32]


def _policy_digests(policies: Iterable[Policy], name: str) -> tuple[str, ...]:
    """Returns a digest of each policy that may affect reading a topic name.

    Two names get different digests if the policy treats them differently.
    """
    found = set()
    for policy in policies:
        kind, only = policy.resource.uid or (policy.resource.kind, name)
        elsewhere = kind == RESOURCES[_TOPIC] and only.rpartition("/")[2] != name
        other_kind = kind in RESOURCES.values() and kind not in (
            RESOURCES[_TOPIC],
            RESOURCES[ResourceType.RULE],
        )
        other_actions = policy.actions and all(action in _OTHER_ACTIONS for _, action in policy.actions)
        if not (elsewhere or other_kind or other_actions):
            tests = (
                list(_pattern_matches(policy.json["conditions"], name)) if policy.mentions.resource else []
            )
            scope = [policy.json[part] for part in ("principal", "action", "conditions")]
            found.add(
                _digest((scope, kind, None if kind == RESOURCES[_TOPIC] else policy.resource.uid, tests))
            )
    return tuple(sorted(found))


def _pattern_matches(node: object, name: str) -> Iterator[bool]:
    """Whether a name matches each text and each pattern in Cedar's JSON form of an expression."""
    if isinstance(node, str):
        yield node.rpartition("/")[2] == name
    elif isinstance(node, dict):
        if isinstance(pattern := node.get("pattern"), list) and "left" in node:
            # No topic name has a character that `fnmatchcase` treats specially, or an exclamation mark.
            parts = (
                "*" if each == "Wildcard" else re.sub(r"[*?\[]", "!", each["Literal"]) for each in pattern
            )
            yield fnmatchcase(name, "".join(parts))
        for each in (value for key, value in node.items() if key != "pattern"):
            yield from _pattern_matches(each, name)
    elif isinstance(node, list):
        for each in node:
            yield from _pattern_matches(each, name)
