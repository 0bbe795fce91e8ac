"""The checks that Rivven's own plug-ins pass, for the tests of yours.

Each is a blocking function that raises AssertionError. Call it outside an event loop.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import closing
from itertools import product
from types import SimpleNamespace
from typing import Any, cast
from uuid import UUID

from rivven.audit.chain import Chain, Head
from rivven.audit.events import LIFECYCLE, AuditEvent
from rivven.audit.sinks import AuditSink, Opened
from rivven.core.plugin_lookup import BadPlugin
from rivven.core.plugin_setup import load_settings, require_no_settings
from rivven.identity.authenticator import (
    AuthContext,
    Authenticated,
    Authenticator,
    Challenge,
    Deferred,
    Rejected,
    Step,
)
from rivven.identity.password_provider import (
    Identity,
    PasswordProvider,
    ProviderAnswer,
    Refused,
    Unavailable,
    why_no_lookup,
)
from rivven.identity.providers.provider_calls import ProviderCalls
from rivven.rights.authorizer import Action, Authorizer, Decision, Subject
from rivven.text import HIDDEN
from rivven.types import Operation, Principal, ResourceType
from rivven_keys.provider import (
    BLOB_BYTES_MAX,
    PLAIN_BYTES_MAX,
    KeyContext,
    KeyMismatch,
    KeyProvider,
    WrappedKey,
)

__all__ = [
    "build_plugin",
    "check_audit_output",
    "check_authorizer",
    "check_key_provider",
    "check_mechanism",
    "check_password_provider",
    "check_provider_outage",
]


SaslClient = Callable[[bytes | None], bytes]
"""Returns a client's next token. It gets None at first, and then each challenge."""

_CALL_SECONDS = 60.0
_CALLS_AT_ONCE = 8
_SASL_ROUNDS = 20
_WRONG_PASSWORD = "not-the-password-7f3a"  # noqa: S105
_UNKNOWN_NAME = "no-such-user-7f3a"


def _require(condition: object, problem: str) -> None:
    if not condition:
        raise AssertionError(problem)


def build_plugin[T](factory: Callable[..., T], settings: Mapping[str, Any] | None = None) -> T:
    """Builds a plug-in from its settings as the YAML file has them. Raises ValueError if they are refused."""
    return factory(*_settings_arguments(factory, settings or {}))


def _settings_arguments(factory: object, values: Mapping[str, Any]) -> tuple[object, ...]:
    try:
        settings = load_settings(factory, values, "settings")
        if settings is None:
            require_no_settings("the plug-in", values, "settings")
    except BadPlugin as error:
        raise ValueError(str(error)) from None
    return () if settings is None else (settings,)


class _Directory:
    """Calls a password provider as the broker does, and fails if it reports a password."""

    def __init__(self, provider: PasswordProvider) -> None:
        # Without its method `close`, the provider stays open for the rest of the caller's test.
        look_up = getattr(provider, "look_up", None)
        borrowed = SimpleNamespace(check_password=provider.check_password, look_up=look_up)
        self.calls = ProviderCalls(
            cast(PasswordProvider, borrowed), threads=_CALLS_AT_ONCE, timeout_secs=_CALL_SECONDS
        )
        self.can_look_up = not why_no_lookup(provider)

    async def log_in(self, name: str, password: str) -> ProviderAnswer:
        steps: list[str] = []
        answer = await self.calls.check_password(name, password, steps.append)
        # A short password may be an ordinary word of a step or a reason.
        if len(password) >= 8:
            _require(not any(password in step for step in steps), "report_step was given the password")
            _require(HIDDEN not in getattr(answer, "reason", ""), "a reason quotes the password or a secret")
        return answer

    def close(self) -> None:
        self.calls.close()


def check_password_provider(
    provider: PasswordProvider, name: str, password: str, *, groups: Collection[str] | None = None
) -> None:
    """Checks a provider with one of its users, whose `name` is spelt as in the directory.

    It tries four wrong passwords for that user, so the account must not lock before the fifth.
    """

    async def check() -> None:
        with closing(_Directory(provider)) as directory:
            await _check_logins(directory, name, password, groups)
            await _check_odd_names(directory, name, password)

    asyncio.run(check())


def _is_user(answer: ProviderAnswer, name: str, groups: Collection[str] | None) -> bool:
    if not isinstance(answer, Identity):
        return False
    return answer.name == name and (groups is None or set(answer.groups) == set(groups))


async def _check_logins(
    directory: _Directory, name: str, password: str, groups: Collection[str] | None
) -> None:
    first = await directory.log_in(name, password)
    expected = Identity(name, tuple(groups or ()))
    _require(_is_user(first, name, groups), f"the right password must give {expected}, not {first}")
    assert isinstance(first, Identity)
    for wrong in (_WRONG_PASSWORD, f"{password}x", "pässwörd-\U0001f511", "*"):
        answer = await directory.log_in(name, wrong)
        _require(isinstance(answer, Refused), f"a wrong password must give Refused, not {answer}")
    names = [name, _UNKNOWN_NAME] * (_CALLS_AT_ONCE // 2)
    answers = await asyncio.gather(*(directory.log_in(each, password) for each in names))
    for answer in answers[::2]:
        _require(_is_user(answer, name, first.groups), f"one of several logins at once gave {answer}")
    for answer in answers[1::2]:
        _require(isinstance(answer, Refused), f"an unknown user must give Refused, not {answer}")
    if directory.can_look_up:
        answer = await directory.calls.look_up(name)
        _require(_is_user(answer, name, first.groups), f"look_up gave {answer}, but a login {first}")
        for unknown in (_UNKNOWN_NAME, "*"):
            answer = await directory.calls.look_up(unknown)
            _require(isinstance(answer, Refused), f"look_up({unknown!r}) must give Refused, not {answer}")


async def _check_odd_names(directory: _Directory, name: str, password: str) -> None:
    for spelling in (name.swapcase(), f" {name}", f"{name} "):
        answer = await directory.log_in(spelling, password)
        _require(
            isinstance(answer, Refused) or _is_user(answer, name, None),
            f"the name {spelling!r} must give Refused, or the directory's spelling {name!r}, not {answer}",
        )
    # Each of these is syntax in LDAP, SQL, a path or a URL.
    patterns = ("*", "%", f"{name[:-1]}*", f"{name})(uid=*", f"{name},ou=x", f"{name}' OR '1'='1")
    for other in (*patterns, f"./{name}", f"{name}?x", '"\\', "\u00e9\u4e2d", "x" * 200):
        answer = await directory.log_in(other, password)
        _require(isinstance(answer, Refused), f"the name {other!r} must give Refused, not {answer}")


def check_provider_outage(provider: PasswordProvider, name: str, password: str) -> None:
    """Checks a provider whose directory is down. `Refused` would lock users out, and revoke their tokens."""

    async def check() -> None:
        with closing(_Directory(provider)) as directory:
            answers = [await directory.log_in(name, password)]
            if directory.can_look_up:
                answers.append(await directory.calls.look_up(name))
        for answer in answers:
            _require(isinstance(answer, Unavailable), f"an outage must give Unavailable, not {answer}")

    asyncio.run(check())


def check_authorizer(
    authorizer: Authorizer, *, subjects: Iterable[Subject] = (), names: Iterable[str] = ()
) -> None:
    """Asks about every operation and type of resource. Add the `subjects` and `names` of your rules."""
    odd_subjects = (
        Subject(Principal("User", "ann"), "10.0.0.1", "main", ("staff",)),
        Subject(Principal("User", "*"), "::1", groups=("*",)),
        Subject(Principal("", "\ud800\n"), "not an address"),
    )
    resources = (*names, "orders", "", "*", "a\nb", "\ud800", "x" * 1000)
    for subject, operation, kind in product((*subjects, *odd_subjects), Operation, ResourceType):
        actions = [Action(operation, kind, name) for name in resources]
        asked = f"{str(subject.principal)!r}, {operation.name} on {kind.name}"
        decisions = authorizer.authorize(subject, actions)
        _require(
            len(decisions) == len(actions), f"authorize must return one decision for each action: {asked}"
        )
        for_any = authorizer.authorize_any(subject, operation, kind)
        for decision in (*decisions, for_any):
            _require(isinstance(decision, Decision), f"{decision!r} is not a Decision: {asked}")
            _require(decision.reason and "\n" not in decision.reason, f"a reason must be one line: {asked}")
        alone = [authorizer.authorize(subject, [action])[0] for action in reversed(actions)]
        _require(list(decisions) == alone[::-1], f"the same question gets another decision: {asked}")
        if any(decision.allowed for decision in decisions):
            _require(for_any.allowed, f"authorize_any must allow what authorize allows somewhere: {asked}")
        _require(not authorizer.authorize(subject, []), "no actions must give no decisions")


def check_mechanism(
    factory: Callable[..., Authenticator],
    *,
    right: SaslClient,
    wrong: SaslClient,
    settings: Mapping[str, Any] | None = None,
    credentials: object = None,
) -> None:
    """Checks a SASL mechanism with a client that may log in, and one that may not.

    `credentials` stands for the broker's local users, if the mechanism reads them.
    """
    arguments = _settings_arguments(factory, settings or {})

    def begin() -> Authenticator:
        return factory(*arguments, AuthContext("main", "127.0.0.1", True), credentials, os.urandom)

    async def check() -> None:
        for client, expected in ((right, Authenticated), (wrong, Rejected)):
            exchange = begin()
            last = await _converse(exchange, client)
            _require(
                isinstance(last, expected), f"the exchange must end with {expected.__name__}, not {last}"
            )
            again = await _step(exchange, right(None))
            _require(isinstance(again, Rejected), f"a step after the end must give Rejected, not {again}")
        for token in (b"", b"\0", b"\0\0", b"\0\0\0", b"\xff\xfe", b"n,,", b"x" * 4096):
            step = await _step(begin(), token)
            _require(isinstance(step, Challenge | Rejected), f"the token {token[:8]!r} gives {step}")

    asyncio.run(check())


async def _step(exchange: Authenticator, token: bytes) -> Step:
    step = exchange.step(token, 0)
    if not isinstance(step, Deferred):
        return step
    async with asyncio.timeout(_CALL_SECONDS):
        return await step.outcome()


async def _converse(exchange: Authenticator, client: SaslClient) -> Step:
    step = await _step(exchange, client(None))
    for _ in range(_SASL_ROUNDS):
        if isinstance(step, Challenge):
            step = await _step(exchange, client(step.token))
    return step


def check_key_provider(provider: KeyProvider) -> None:
    """Wraps and unwraps keys under the provider's default key. It rotates and destroys nothing."""
    context = KeyContext("cluster-a").topic(UUID(int=1))
    key = os.urandom(32)
    for plain in (b"x", bytes(PLAIN_BYTES_MAX), key):
        wrapped = provider.wrap("", plain, context)
        _require(wrapped.provider == provider.name, "a wrapped key must have the provider's name")
        _require(wrapped.key_id == provider.current_id(""), "a wrapped key must have the current key's id")
        _require(len(wrapped.blob) <= BLOB_BYTES_MAX, f"a wrapped key has at most {BLOB_BYTES_MAX} bytes")
        reordered = dict(reversed(context.items()))
        _require(provider.unwrap(wrapped, reordered) == plain, "unwrap must return what was wrapped")
    blob = wrapped.blob
    _require(key not in blob, "a wrapped key contains the plain key")
    _require(provider.wrap("", key, context).blob != blob, "wrapping twice must give different bytes")
    for other in (KeyContext("cluster-b").topic(UUID(int=1)), {**context, "more": "x"}, {}):
        _require_mismatch(provider, wrapped, other, "another context")
    changed = bytearray(blob)
    changed[len(blob) // 2] ^= 1
    for damaged in (bytes(changed), blob[:-1], blob[:5], b""):
        _require_mismatch(provider, wrapped._replace(blob=damaged), context, "altered bytes")


def _require_mismatch(
    provider: KeyProvider, wrapped: WrappedKey, context: Mapping[str, str], what: str
) -> None:
    try:
        provider.unwrap(wrapped, context)
    except KeyMismatch:
        return
    except Exception as error:
        raise AssertionError(f"unwrap must raise KeyMismatch for {what}, not {error!r}") from error
    raise AssertionError(f"unwrap must raise KeyMismatch for {what}")


def check_audit_output(output: AuditSink, read: Callable[[], bytes]) -> None:
    """Opens the output, writes to it and closes it. `read` returns all that its destination has received."""
    opened = output.open()
    try:
        _require(isinstance(opened, Opened), f"open must return Opened, not {opened!r}")
        chain = Chain(opened.head or Head())
        lines = [chain.append(AuditEvent(LIFECYCLE, "start", f"broker {each}"), 0) for each in range(5)]
        for batch, durable in ((lines[:1], False), (lines[1:], True), ([], True)):
            events = output.write(batch, durable)
            _require(
                isinstance(events, list | tuple), f"write must return events, such as (), not {events!r}"
            )
        received, position = read(), 0
        for line in lines:
            position = received.find(line.data, position)
            _require(position >= 0, "after a durable write, all lines must be there, unchanged and in order")
    finally:
        output.close()
