"""A transform's permissions: its deployer's current ones, limited to the deployment's resources (ADR 0028).

A runner gets an API token that the deployer owns, so the usual authorizers decide each request. Its scope is
the deployment's topics, group and transactional ids, as far as the deployer's token has them. Its origin
names the deployment, and `TransformRights.token_problem` is asked at each login and each recheck of sessions.
"""

from __future__ import annotations

import hashlib

from msgspec import Struct, json

from rivven.api.realm_security import Realm
from rivven.cluster.metadata.data_rules import DataRules
from rivven.cluster.metadata.mirrors.inherited_rules import Inheritances, merge_rules
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.token_records import Token
from rivven.cluster.metadata.tokens import SCOPE_ENTRIES_MAX
from rivven.cluster.metadata.transforms import (
    Deployed,
    Deployment,
    Transforms,
    module_refusal,
    required_permissions,
)
from rivven.core.permission_actions import Grant, Pattern
from rivven.identity.authenticator import TRANSFORM, Credential
from rivven.identity.authenticator_services import AuthenticationServices
from rivven.identity.tokens.token_service import TokenService
from rivven.rights.authorizer import Action, Subject
from rivven.rights.authorizer_chain import AuthorizerChain
from rivven.rights.roles import RoleDirectory
from rivven.rights.token_scope_narrowing import intersect_rights, rights_of, rights_of_scope, scope_of
from rivven.rules.rule import MaskField
from rivven.types import WILDCARD, Operation, PatternType, Principal, ResourceType


class TransformRights(Struct, frozen=True):
    """Evaluates the permissions of transforms, in one namespace or outside of tenants. Topic and group names
    have no namespace prefix.
    """

    realm: str
    metadata: MetadataService
    chain: AuthorizerChain
    roles: RoleDirectory
    tokens: TokenService
    authentication: AuthenticationServices

    @classmethod
    def of(cls, realm: Realm) -> TransformRights:
        return cls(realm.name, realm.metadata, realm.chain, realm.roles, realm.tokens, realm.authentication)

    @property
    def transforms(self) -> Transforms:
        return self.metadata.image.of(Transforms)

    def scope(self, deployment: Deployment, ceiling: tuple[str, ...] | None) -> tuple[str, ...]:
        unmask = Grant(Operation.UNMASK, Pattern(ResourceType.RULE, WILDCARD, PatternType.LITERAL))
        wanted = rights_of((*required_permissions(deployment), unmask), implied=True)
        if ceiling is not None:
            wanted = intersect_rights(wanted, rights_of_scope(ceiling, self.roles))
        # Unmask entries sort last, so if the scope is cut off, some masks stay in force.
        return tuple(sorted(scope_of(wanted), key=lambda each: each.startswith("rule:")))[:SCOPE_ENTRIES_MAX]

    def token_of(self, deployed: Deployed) -> Token | str:
        """Returns the deployer's API token, or a text that says why the deployer cannot act."""
        token, logins = self.tokens.find(deployed.token_id), self.authentication.tokens
        if token is None or logins is None:
            return "the deployer's API token is gone"
        credential = Credential("token", token.token_id, token.version)
        if problem := logins.no_longer_valid(credential, None, self.tokens.now_ms()):
            return f"{token.owner} cannot act: {problem}"
        if not token.local_owner and self.authentication.users.find(token.owner.name) is not None:
            # A runner's token would get that user's groups, which the deployer's token does not have.
            return f"{token.owner} cannot act: the name became a local user's"
        return (
            token if self.scope(deployed.deployment, token.scope) else "the deployer's token allows nothing"
        )

    def problem(self, deployed: Deployed) -> str:
        """Returns why a deployment may not run now, or ""."""
        token = self.token_of(deployed)
        return module_refusal(deployed, self.metadata.image) or (token if isinstance(token, str) else "")

    def origin(self, name: str, runner: str) -> Credential | str:
        """Returns the credential from which a runner's token for this transform must be derived to be valid
        now, or a text that says why no token is valid. A role in the scope of the deployer's token can
        shrink, so the credential includes a digest of the scope.
        """
        transform = self.transforms.by_name.get(name)
        if transform is None or transform.state == "stopped":
            return "it was deleted or has stopped"
        token, deployment = self.token_of(transform.current), transform.current.deployment
        if isinstance(token, str):
            return token
        serial = f"{deployment.serial}/{_digest(self.scope(deployment, token.scope))}"
        made = Credential(TRANSFORM, name, issuer=self.realm, subject=runner, serial=serial)
        return module_refusal(transform.current, self.metadata.image) or made

    def token_problem(self, origin: Credential) -> str | None:
        wanted = self.origin(origin.id, origin.subject)
        if isinstance(wanted, str):
            return wanted
        return None if wanted.serial == origin.serial else "its deployment or its scope has changed"

    def masks(self, topic: str) -> dict[str, str]:
        """Returns the names of a topic's on-read masks by digest. Editing a data rule changes its digest."""
        image = self.metadata.image
        rules, namespace = image.of(DataRules).covering(topic), image.realms.namespaces.get(self.realm)
        if found := image.topics.get((namespace.prefix if namespace else "") + topic):
            rules = merge_rules(rules, image.of(Inheritances).of(found.topic_id).rules)
        masks = (each for each in rules if isinstance(each.config, MaskField) and each.config.when == "read")
        return {_digest(rule): rule.name for rule in masks}

    def masks_in_force(self, deployed: Deployed, runner: Subject) -> tuple[str, ...]:
        """Returns the digests in `Deployed.masked` of the masks that the deployer still may not lift, when
        connecting from this runner's host.
        """
        if not deployed.masked or isinstance(token := self.token_of(deployed), str):
            return deployed.masked
        assert self.authentication.tokens is not None
        who = Principal(token.owner.kind, token.owner.name, self.realm)
        subject = self.authentication.tokens.subject_for_token(
            token, Subject(who, runner.host, tls=runner.tls)
        )
        return tuple(
            digest
            for digest, name in self.masks(deployed.deployment.input).items()
            if digest in deployed.masked
            and not self.chain.decide(subject, Action(Operation.UNMASK, ResourceType.RULE, name)).allowed
        )


def _digest(value: object) -> str:
    return hashlib.sha256(json.encode(value)).hexdigest()[:32]
