"""Says which change would allow a denied action, without allowing any other. Pure.

`explain` calls it for an operator who asks why a request was denied. Each remedy comes
with the `rivven` command that makes it. It names one *member* (``user:alice`` or ``group:staff``),
one resource and one operation, and the client's address if one was given. Only what Kafka's rules imply comes
with it, such as Describe with Read. Where no rule can be that narrow, an explanatory message takes the place
of the remedies.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from rivven.core.permission_actions import ACTIONS, RBAC_ACTIONS, TYPE_WORDS, Pattern, pattern_text
from rivven.rights.acl import ENGINE as ACL
from rivven.rights.authorizer import Action
from rivven.rights.operations import ALLOWED_BITS, NAMEABLE_BITS
from rivven.rights.rbac import ENGINE as RBAC
from rivven.rights.roles import Role, RoleDirectory, realm_text, rules_of
from rivven.rights.user_resources import equivalent_resource_names, in_request_spelling
from rivven.text import shell_word
from rivven.types import WILDCARD, Operation, PatternType, ResourceType
from rivven_shared.names.resources import why_acl_never_matches

ACL_RESOURCES = frozenset({"topic", "group", "cluster", "transactional-id"})
"""The resource types that `rivven acl create` accepts. For other types, only a role is suggested."""

_ONLY_BY_ROLE = (Operation.TWO_PHASE_COMMIT, Operation.ERASE)

_ON_TOPICS = (("produce", Operation.WRITE), ("consume", Operation.READ))
NEXT_RIGHTS: Mapping[tuple[Operation, ResourceType], tuple[tuple[str, Operation], ...]] = {
    (Operation.DESCRIBE, ResourceType.TOPIC): _ON_TOPICS,
    # Connect, MirrorMaker and Quix check the settings of the topics that they create.
    (Operation.CREATE, ResourceType.TOPIC): (*_ON_TOPICS, ("read its settings", Operation.DESCRIBE_CONFIGS)),
    (Operation.DESCRIBE, ResourceType.GROUP): (("join it", Operation.READ),),
    (Operation.DESCRIBE, ResourceType.TRANSACTIONAL_ID): (("produce", Operation.WRITE),),
}
"""For a denied operation, the operations that the client probably needs next, each with its purpose.

A client looks a name up before it uses it. So the broker denies Describe, and never sees the operation that
the client intended.
"""

_WARNINGS = {
    (
        Operation.ALTER,
        ResourceType.CLUSTER,
    ): "This makes the user an administrator, who can grant itself every permission.",
    (
        Operation.ALTER_CONFIGS,
        ResourceType.CLUSTER,
    ): "This allows changing the quotas and settings of the whole cluster.",
    (Operation.UNMASK, ResourceType.RULE): "This allows reading masked fields unmasked.",
    (
        Operation.ERASE,
        ResourceType.TOPIC,
    ): "This allows erasing records, which can destroy evidence.",
}


class Remedy(Struct, frozen=True):
    """A change that would allow a denied action from `host`, and the `command` that applies it."""

    kind: str
    text: str
    command: str
    host: str = WILDCARD


class Advice(Struct, frozen=True):
    remedies: tuple[Remedy, ...] = ()
    note: str = ""
    """Why no ACL or role can be advised for the denied action."""
    warning: str = ""
    """A warning about other actions that the advised changes would allow too."""


class Adviser:
    """Suggests the ACL or role that would allow a denied action. `named(role)` is true if an ACL or policy
    adds to the role's own permissions.
    """

    def __init__(self, engines: Collection[str], roles: RoleDirectory, named: Callable[[str], bool]) -> None:
        self._engines = engines
        self._roles = roles
        self._named = named

    def advise(self, member: str, action: Action, host: str) -> Advice:
        """Returns the remedies for a denied action. `host` is an address or the wildcard."""
        if note := _why_no_exact_rule(member, action):
            return Advice(note=note)
        remedies = []
        by_rule = TYPE_WORDS[action.resource_type] in ACL_RESOURCES
        if ACL in self._engines and by_rule and action.operation not in _ONLY_BY_ROLE:
            remedies.append(_acl_remedy(member, action, host))
        if RBAC in self._engines and host == WILDCARD:
            remedies += self._role_remedies(member, action, may_create=not remedies)
        if remedies:
            warning = _WARNINGS.get((action.operation, action.resource_type), "")
            return Advice(tuple(map(self._with_realm_option, remedies)), warning=warning)
        if RBAC in self._engines and host != WILDCARD:
            return Advice(
                note="A role applies to every client address. Omit the address to get a suggested role."
            )
        return Advice(note="No ACL or role of this broker can allow only this.")

    def _with_realm_option(self, remedy: Remedy) -> Remedy:
        """Add `--tenant` or `--namespace` to the suggested command, because whoever runs it may be logged in
        to another tenant or namespace.
        """
        if not self._roles.realm:
            return remedy
        command = remedy.command.replace("rivven ", f"rivven --{realm_text(self._roles.realm)} ", 1)
        return replace(remedy, command=command)

    def _role_remedies(self, member: str, action: Action, may_create: bool) -> Iterator[Remedy]:
        """Suggests an existing role that allows exactly the action, or else, if `may_create`, a new one."""
        allows = f"allows {_describe_action(action)}"
        who = shell_word(member)
        for role in self._roles.roles():
            if _allows_exactly(role, action) and not self._named(role.name):
                words = f"-- {role.name}" if role.name.startswith("-") else role.name
                yield Remedy(
                    "role", f"the role {role.name}, which {allows}", f"rivven role grant {words} {who}"
                )
                return
        # A role's permission cannot hold a star that is part of a name.
        if may_create and WILDCARD not in action.resource_name:
            permission = f"{_resource_text(action)}:{_action_word(action)}"
            digest = hashlib.sha256(permission.encode()).hexdigest()[:8]
            name = f"{_action_word(action).lower()}-{TYPE_WORDS[action.resource_type]}-{digest}"
            # If anything refers to this name already, creating the role would grant more than was asked.
            bound = any(binding.role == name for binding in self._roles.bindings())
            if not (bound or self._roles.find(name) or self._named(name)):
                command = f"rivven role create {name} --permission {shell_word(permission)} --grant {who}"
                yield Remedy("role", f"a new role that {allows}", command)


def _why_no_exact_rule(member: str, action: Action) -> str:
    """Returns why no ACL or role can allow exactly this action, or "" if one can."""
    word = TYPE_WORDS[action.resource_type]
    if action.operation in RBAC_ACTIONS.values():
        return "Only the roles of a tenant can have this permission. `rivven rbac create` gives it to one."
    if not action.resource_name:
        return f"The request names no {word}."
    if action.resource_name == WILDCARD:
        if (action.operation, action.resource_type) == (Operation.WRITE, ResourceType.TOPIC):
            return (
                "An ACL on topic:* would grant access to every topic. A producer that is denied a producer id"
                " (InitProducerId) needs WRITE on only one topic. Ask about the topic that it writes to."
            )
        return f"An ACL on {word}:* would grant access to every {word}. Ask about one by its name."
    if (action.operation, action.resource_type) == (Operation.CREATE, ResourceType.CLUSTER):
        return "CREATE on the cluster would allow creating every topic. Ask about the topic by its name."
    if member.partition(":")[2] == WILDCARD:
        return "In an ACL, * stands for everybody. Ask about a user or a group with another name."
    if not (member + action.resource_name).isprintable():
        return "A name has characters that do not print, so a copied command would name something else."
    if why_acl_never_matches(member, word, action.resource_name, prefixed=False):
        return "A name is not valid, or has a space at an end. Correct it in the client."
    return ""


def _acl_remedy(member: str, action: Action, host: str) -> Remedy:
    text = f"an ACL that allows {_describe_action(action)} to {member}"
    command = (
        f"rivven acl create --principal {shell_word(member)} --resource {shell_word(_resource_text(action))}"
    )
    command += f" --action {_action_word(action)} --allow"
    if WILDCARD in action.resource_name:
        command += " --pattern literal"
    if host != WILDCARD:
        text = f"{text}, only from {host}"
        command = f"{command} --host {shell_word(host)}"
    return Remedy("acl", text, command, host)


def _allows_exactly(role: Role, action: Action) -> bool:
    """Whether a role allows the action, with what that implies, and nothing else."""
    granted = 0
    for rule, _ in rules_of(f"Role:{role.name}", role.permits, in_namespace=True):
        if rule.operation in RBAC_ACTIONS.values():
            return False
        about = Pattern(rule.resource_type, rule.resource_name, rule.pattern_type)
        if in_request_spelling(about) != (action.resource_type, action.resource_name, PatternType.LITERAL):
            return False
        granted |= ALLOWED_BITS[rule.operation]
    return granted & NAMEABLE_BITS[action.resource_type] == _granted_operation_bits(action)


def _granted_operation_bits(action: Action) -> int:
    """Returns the bit field of the operations that a grant of this action allows, with the implied ones."""
    return ALLOWED_BITS[action.operation] & NAMEABLE_BITS[action.resource_type]


def _describe_action(action: Action) -> str:
    implied = [
        each.name
        for each in Operation
        if each != action.operation and _granted_operation_bits(action) >> each & 1
    ]
    return " and so ".join([action.operation.name, *implied]) + f" on {_resource_text(action)}"


def _resource_text(action: Action) -> str:
    plain = equivalent_resource_names(action.resource_type, action.resource_name)[-1]
    return pattern_text(action.resource_type, plain, PatternType.LITERAL)


def _action_word(action: Action) -> str:
    """Returns the CLI's word for exactly this operation, such as `produce`, or else Kafka's name in
    capitals.
    """
    word = TYPE_WORDS[action.resource_type]
    exact = (verb for verb, by_type in ACTIONS.items() if by_type.get(word) == (action.operation,))
    return next(exact, action.operation.name)
