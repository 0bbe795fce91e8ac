"""Everything that the author of a plug-in imports. These names are stable; the modules behind them are not.

| kind              | entry point group           | interface          |
|-------------------|-----------------------------|--------------------|
| password provider | `rivven.password_providers` | `PasswordProvider` |
| SASL mechanism    | `rivven.authenticators`     | `Authenticator`    |
| authorizer        | `rivven.authorizers`        | `Authorizer`       |
| key provider      | `rivven.key_providers`      | `KeyProvider`      |
| audit output      | `rivven.audit_sinks`        | `AuditSink`        |
"""

from rivven.audit.chain import Line
from rivven.audit.events import AuditEvent
from rivven.audit.sinks import AuditSink, Opened, SinkBroken, SinkFailed
from rivven.config.plugin_settings import PluginSettings, Secret
from rivven.identity.authenticator import (
    AuthContext,
    Authenticated,
    Authenticator,
    AuthenticatorFactory,
    Challenge,
    Credentials,
    Deferred,
    Entropy,
    Rejected,
    Step,
)
from rivven.identity.password_provider import (
    GroupLookup,
    Identity,
    PasswordProvider,
    ProviderAnswer,
    Refused,
    Unavailable,
    UserLookup,
    report_step,
)
from rivven.identity.providers.provider_account import ProviderAccount
from rivven.rights.acl import AclSource
from rivven.rights.authorizer import Action, Authorizer, Decision, Subject, Verdict
from rivven.rights.authorizer_loader import AuthorizerFactory, AuthorizerSettings
from rivven.types import Operation, Principal, ResourceType
from rivven_keys.provider import (
    Destruction,
    KekInfo,
    KekState,
    KeyGone,
    KeyLifecycle,
    KeyMismatch,
    KeyProvider,
    KeyProviderError,
    KeyRefused,
    ProviderUnavailable,
    WrappedKey,
    associated_data,
)
from rivven_shared.tls_sockets import isolate_failures as isolate_tls_failures

__all__ = [
    "AclSource",
    "Action",
    "AuditEvent",
    "AuditSink",
    "AuthContext",
    "Authenticated",
    "Authenticator",
    "AuthenticatorFactory",
    "Authorizer",
    "AuthorizerFactory",
    "AuthorizerSettings",
    "Challenge",
    "Credentials",
    "Decision",
    "Deferred",
    "Destruction",
    "Entropy",
    "GroupLookup",
    "Identity",
    "KekInfo",
    "KekState",
    "KeyGone",
    "KeyLifecycle",
    "KeyMismatch",
    "KeyProvider",
    "KeyProviderError",
    "KeyRefused",
    "Line",
    "Opened",
    "Operation",
    "PasswordProvider",
    "PluginSettings",
    "Principal",
    "ProviderAccount",
    "ProviderAnswer",
    "ProviderUnavailable",
    "Refused",
    "Rejected",
    "ResourceType",
    "Secret",
    "SinkBroken",
    "SinkFailed",
    "Step",
    "Subject",
    "Unavailable",
    "UserLookup",
    "Verdict",
    "WrappedKey",
    "associated_data",
    "isolate_tls_failures",
    "report_step",
]
