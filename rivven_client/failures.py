"""The client's exceptions, classified by what the user can do about them."""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import TYPE_CHECKING, Any, Self

from rivven_client.error_texts import (
    are_signing_keys_missing,
    code_of_kafka_message,
    is_interrupted_login,
    is_over_connection_quota,
    is_password_provider_down,
    is_tls_alert,
)
from rivven_client.error_wording import from_librdkafka

if TYPE_CHECKING:
    from confluent_kafka import KafkaError


class FailureKind(Enum):
    """The kinds of client failures. The value of each is the hint that is shown to the user."""

    UNREACHABLE = "is the server running, and is the address right?"
    AUTHENTICATION = "check user name and password, and that the user exists and is enabled"
    TLS = "check the CA file (ssl.ca.location) and the host name in the server's certificate"
    CERTIFICATE = (
        "check the client's certificate (ssl.certificate.location): its dates, and who has signed it"
    )
    DENIED = "the user lacks a permission; `rivven authz describe` lists its permissions"
    NOT_FOUND = "check the name; names are case sensitive"
    EXISTS = "choose another name, or delete it first"
    BUSY = "wait until that is done, then try again"
    DISK = "the server's disk is full or has failed, see its log; deleting topics makes room on a full one"
    TIMEOUT = "the server did not answer in time; see its log"
    INVALID = "the server rejected the request as invalid"
    SETTINGS = "check the client's settings: the profile, --command-config, and what the command line adds"
    OTHER = ""


class ClientFailed(Exception):
    """A failed operation, with a one-line reason and its kind.

    The constructor returns the subclass for `kind`, if there is one, so that callers can catch by remedy.

    `reason` is for people, and may be reworded. Programs decide by `code`: a `FailureCode`, or the name of a
    Kafka error, or `HTTP_` and a status. It is empty if the failure has none. `facts` has the names that
    belong to the code, and `fields` has a `FieldCode` for each field that the Admin API has refused.
    `hint` says what to check where the general hint of `kind` would mislead, and is otherwise empty.
    """

    def __new__(cls, reason: str = "", kind: FailureKind = FailureKind.OTHER, **_named: Any) -> Self:
        return super().__new__(_CLASSES.get(kind, cls) if cls is ClientFailed else cls, reason)

    def __init__(
        self,
        reason: str,
        kind: FailureKind = FailureKind.OTHER,
        *,
        code: str = "",
        facts: Mapping[str, str] | None = None,
        fields: Mapping[str, str] | None = None,
        hint: str = "",
    ) -> None:
        super().__init__(reason)
        self.reason = " ".join(reason.split())
        self.kind = kind
        self.code = str(code)
        self.facts = dict(facts or {})
        self.fields = dict(fields or {})
        self.hint = hint

    def with_code_of(self, cause: ClientFailed) -> Self:
        """Takes over the code of a failure that this one rewords or puts into another class."""
        self.code = cause.code
        self.facts = cause.facts
        self.fields = cause.fields
        self.hint = cause.hint
        return self

    def __reduce__(self) -> tuple[Any, ...]:  # for pickling, as in a process pool
        return (
            type(self),
            (self.reason, self.kind),
            {"code": self.code, "facts": self.facts, "fields": self.fields, "hint": self.hint},
        )


class Unavailable(ClientFailed):
    """The call failed without any effect, because the cluster is unavailable for now.

    It may be repeated later.
    """


class NoQuorum(Unavailable):
    """The node that was asked cannot reach most voters of its cluster."""


class NotAllowed(ClientFailed):
    """The login, the certificate or the rights are not enough: somebody has to change them."""


class Refused(ClientFailed):
    """This call can never succeed: its name, size, value or settings have to change."""


class WrongArgument(Refused, TypeError, ValueError):
    """An argument of the wrong type or range. It is also what Python itself raises for one."""

    def __init__(self, reason: str, kind: FailureKind = FailureKind.SETTINGS) -> None:
        super().__init__(reason, kind)


class OutcomeUnknown(ClientFailed):
    """The call may or may not have taken effect. Check before repeating it."""


_CLASSES: dict[FailureKind, type[Any]] = {
    FailureKind.UNREACHABLE: Unavailable,
    FailureKind.BUSY: Unavailable,
    FailureKind.AUTHENTICATION: NotAllowed,
    FailureKind.TLS: NotAllowed,
    FailureKind.CERTIFICATE: NotAllowed,
    FailureKind.DENIED: NotAllowed,
    FailureKind.NOT_FOUND: Refused,
    FailureKind.EXISTS: Refused,
    FailureKind.INVALID: Refused,
    FailureKind.SETTINGS: Refused,
    FailureKind.TIMEOUT: OutcomeUnknown,
}


_KINDS = {
    FailureKind.UNREACHABLE: ("_ALL_BROKERS_DOWN", "_RESOLVE", "_TRANSPORT", "BROKER_NOT_AVAILABLE"),
    FailureKind.AUTHENTICATION: (
        "_AUTHENTICATION",
        "SASL_AUTHENTICATION_FAILED",
        "UNSUPPORTED_SASL_MECHANISM",
    ),
    FailureKind.TLS: ("_SSL",),
    FailureKind.DENIED: (
        "TOPIC_AUTHORIZATION_FAILED",
        "GROUP_AUTHORIZATION_FAILED",
        "CLUSTER_AUTHORIZATION_FAILED",
        "TRANSACTIONAL_ID_AUTHORIZATION_FAILED",
    ),
    FailureKind.NOT_FOUND: (
        "UNKNOWN_TOPIC_OR_PART",
        "_UNKNOWN_TOPIC",
        "_UNKNOWN_PARTITION",
        "GROUP_ID_NOT_FOUND",
        "RESOURCE_NOT_FOUND",
        "_NOENT",
    ),
    FailureKind.EXISTS: ("TOPIC_ALREADY_EXISTS", "DUPLICATE_RESOURCE"),
    FailureKind.DISK: ("KAFKA_STORAGE_ERROR",),
    FailureKind.TIMEOUT: (
        "_TIMED_OUT",
        "REQUEST_TIMED_OUT",
        "_MSG_TIMED_OUT",
        "_TIMED_OUT_QUEUE",
        "_DESTROY_BROKER",  # librdkafka gave a broker up while a request waited for its answer.
    ),
}


def from_kafka_error(error: KafkaError, about: str = "") -> ClientFailed:
    """The failure for an error of librdkafka or of the broker; `about` names what was asked for."""
    failure = _classify_error(error, about)
    failure.code = error.name()
    is_from_broker = error.code() > 0  # librdkafka's own codes are negative.
    if is_from_broker and (found := code_of_kafka_message(error.str())):
        failure.code = found.code
        failure.facts = found.facts
    if about:
        failure.facts["about"] = about
    return failure


_MAYBE_WRITTEN = frozenset(
    {"NOT_ENOUGH_REPLICAS_AFTER_APPEND", "KAFKA_STORAGE_ERROR", "UNKNOWN", "NETWORK_EXCEPTION"}
)


def may_be_written(error_name: str, failure: ClientFailed) -> bool:
    """Whether a record may be stored although its delivery report has this error."""
    return error_name in _MAYBE_WRITTEN or not isinstance(failure, (Unavailable, NotAllowed, Refused))


def _refused_mechanism_hint(error_text: str) -> str:
    """Names the broker's setting, for librdkafka's error about a mechanism that the listener lacks."""
    setting = "the listener's `sasl`, or to `auth.mechanism` if it has none, in the broker's configuration"
    if "SASL PLAIN " in error_text:
        return f"; an API token is sent by PLAIN, which is off by default: add PLAIN to {setting}"
    return f"; to offer another, add it to {setting}"


def _classify_error(error: KafkaError, about: str) -> ClientFailed:
    """Converts a librdkafka error to a client failure: rewords its reason, and chooses its exception class
    and its kind."""
    from confluent_kafka import KafkaError

    code = error.code()
    original = error.str()
    reason = from_librdkafka(original)
    if about and not reason.startswith(f"{about}: "):
        reason = f"{about}: {reason}"
    if is_tls_alert(original):
        return ClientFailed(reason, FailureKind.CERTIFICATE)
    if code == KafkaError._AUTHENTICATION and is_interrupted_login(original):
        return ClientFailed(reason, FailureKind.UNREACHABLE)
    if is_password_provider_down(original) or are_signing_keys_missing(original):
        return ClientFailed(reason, FailureKind.UNREACHABLE)
    if is_over_connection_quota(original):
        hint = "the login is right; end other connections with `rivven session delete`, or raise the quota"
        return ClientFailed(reason, FailureKind.AUTHENTICATION, hint=hint)
    if "supported mechanisms:" in original:
        reason += _refused_mechanism_hint(original)
    if code == KafkaError.MSG_SIZE_TOO_LARGE:
        reason += " for the topic's max.message.bytes or the client's message.max.bytes"
    if code == KafkaError.NOT_CONTROLLER:
        return NoQuorum(reason, FailureKind.UNREACHABLE)
    if code == KafkaError.THROTTLING_QUOTA_EXCEEDED:  # The same failure as for the Admin API's 429.
        return Unavailable(reason, FailureKind.INVALID, hint="try again later")
    for kind, names in _KINDS.items():
        if any(getattr(KafkaError, name, None) == code for name in names):
            return ClientFailed(reason, kind)
    return ClientFailed(reason, FailureKind.INVALID if code > 0 else FailureKind.OTHER)
