"""What every key provider must keep to, wherever its keys are. A provider's test file subclasses
`Conformance` and gives the fixture `subject`.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from uuid import UUID

import pytest

from rivven.testing.canary import leaks
from rivven.testing.checks import check_key_provider
from rivven_keys.provider import (
    BLOB_BYTES_MAX,
    PLAIN_BYTES_MAX,
    BuiltInProvider,
    KeyContext,
    KeyGone,
    KeyMismatch,
    KeyProviderError,
    KeyRefused,
    ProviderUnavailable,
    WrappedKey,
)

TOPIC = UUID("11111111-2222-4333-8444-555555555555")
OTHER_TOPIC = UUID("99999999-2222-4333-8444-555555555555")
CONTEXT = KeyContext("cluster-a").topic(TOPIC)
PLAIN = b"a topic key: 32 bytes of entropy"
ELSEWHERE = (
    KeyContext("cluster-a").topic(OTHER_TOPIC),
    KeyContext("cluster-b").topic(TOPIC),
    KeyContext("cluster-a").metadata(),
    {**CONTEXT, "more": "x"},
    {},
)


@dataclass
class Subject:
    """A provider under test. `outage` is entered to put it out of reach; `unknown_id` has the form of its
    ids but names no KEK; `secrets` are what it must never say; `completes`: destroying is done at once."""

    provider: BuiltInProvider
    outage: Callable[[], AbstractContextManager[object]]
    unknown_id: str
    secrets: tuple[str | bytes, ...] = ()
    completes: bool = True
    unknown_name: str = "no-such-key"
    remembers_keys: bool = True
    """Whether the provider can tell a key that it never had from a destroyed one."""
    said: list[str] = field(default_factory=list)

    def refused(self, kind: type[KeyProviderError], call: Callable[[], object]) -> None:
        """The call is refused as it must be, in one line; what it says is kept for the search of secrets."""
        with pytest.raises(KeyProviderError) as caught:
            call()
        assert isinstance(caught.value, kind), repr(caught.value)
        text = str(caught.value)
        assert text and "\n" not in text
        self.said += [text, repr(caught.value), repr(self.provider)]
        chained = caught.value.__cause__
        self.said.append(repr(chained))


class Conformance:
    """Inherit, and give `subject`."""

    def test_key_provider_passes_the_check_for_authors_of_plugins(self, subject: Subject) -> None:
        check_key_provider(subject.provider)

    def test_key_provider_unwraps_what_it_wrapped(self, subject: Subject) -> None:
        for plain in (PLAIN, b"x", bytes(PLAIN_BYTES_MAX)):
            wrapped = subject.provider.wrap("", plain, CONTEXT)
            assert wrapped.provider == subject.provider.name
            assert wrapped.key_id == subject.provider.current_id("")
            assert len(wrapped.blob) <= BLOB_BYTES_MAX
            assert subject.provider.unwrap(wrapped, CONTEXT) == plain
            assert subject.provider.unwrap(wrapped, dict(reversed(CONTEXT.items()))) == plain

    def test_wrapped_key_hides_the_plaintext_and_differs_each_time(self, subject: Subject) -> None:
        first, second = (subject.provider.wrap("", PLAIN, CONTEXT) for _ in range(2))
        assert not leaks([PLAIN], {"blob": first.blob})
        assert first.blob != second.blob

    def test_wrapped_key_cannot_be_unwrapped_with_another_context(self, subject: Subject) -> None:
        wrapped = subject.provider.wrap("", PLAIN, CONTEXT)
        for other in ELSEWHERE:
            subject.refused(KeyMismatch, lambda other=other: subject.provider.unwrap(wrapped, other))

    def test_key_provider_refuses_to_unwrap_modified_bytes(self, subject: Subject) -> None:
        wrapped = subject.provider.wrap("", PLAIN, CONTEXT)
        blob = wrapped.blob
        for at in (len(blob) // 2, len(blob) - 5):
            changed = bytearray(blob)
            changed[at] ^= 0x01
            other = wrapped._replace(blob=bytes(changed))
            subject.refused(KeyMismatch, lambda other=other: subject.provider.unwrap(other, CONTEXT))
        for cut in (b"", blob[:5], blob[:-1]):
            other = wrapped._replace(blob=cut)
            subject.refused(KeyMismatch, lambda other=other: subject.provider.unwrap(other, CONTEXT))

    def test_key_provider_reports_an_unknown_key_as_gone(self, subject: Subject) -> None:
        provider = subject.provider
        wrapped = provider.wrap("", PLAIN, CONTEXT)._replace(key_id=subject.unknown_id)
        subject.refused(KeyGone, lambda: provider.unwrap(wrapped, CONTEXT))
        subject.refused(KeyGone, lambda: provider.current_id(subject.unknown_name))
        subject.refused(KeyGone, lambda: provider.wrap(subject.unknown_name, PLAIN, CONTEXT))
        subject.refused(KeyGone, lambda: provider.describe(subject.unknown_name))
        if subject.remembers_keys:
            subject.refused(KeyGone, lambda: provider.destroy(subject.unknown_id))

    def test_key_provider_refuses_foreign_keys_oversized_input_and_destroying_the_current_key(
        self, subject: Subject
    ) -> None:
        provider = subject.provider
        foreign = WrappedKey("another-provider", provider.current_id(""), b"blob")
        subject.refused(KeyRefused, lambda: provider.unwrap(foreign, CONTEXT))
        subject.refused(KeyRefused, lambda: provider.wrap("", bytes(PLAIN_BYTES_MAX + 1), CONTEXT))
        subject.refused(KeyRefused, lambda: provider.destroy(provider.current_id("")))
        assert provider.unwrap(provider.wrap("", PLAIN, CONTEXT), CONTEXT) == PLAIN

    def test_kek_rotation_keeps_the_old_key_and_wraps_with_the_new_one(self, subject: Subject) -> None:
        provider = subject.provider
        old_id, old = provider.current_id(""), provider.wrap("", PLAIN, CONTEXT)
        made = provider.rotate("")
        assert made == provider.current_id("") != old_id
        new = provider.wrap("", PLAIN, CONTEXT)
        assert (old.key_id, new.key_id) == (old_id, made)
        assert provider.unwrap(old, CONTEXT) == provider.unwrap(new, CONTEXT) == PLAIN
        subject.refused(KeyMismatch, lambda: provider.unwrap(old._replace(key_id=made), CONTEXT))

    def test_key_provider_lists_every_kek_oldest_first(self, subject: Subject) -> None:
        provider = subject.provider
        ids = [provider.current_id(""), provider.rotate(""), provider.rotate("")]
        described = provider.describe("")
        assert [item.key_id for item in described][-3:] == ids
        assert [item.key_id for item in described if item.current] == [ids[-1]]
        assert {item.state for item in described[-3:]} == {"enabled"}
        assert {provider.state(item.key_id) for item in described[-3:]} == {"enabled"}
        now_ms = time.time_ns() // 1_000_000
        for item in described:
            assert item.created_ms is None or abs(now_ms - item.created_ms) < 86_400_000

    def test_destroyed_kek_unwraps_nothing_while_other_keks_still_work(self, subject: Subject) -> None:
        provider = subject.provider
        old_id, old = provider.current_id(""), provider.wrap("", PLAIN, CONTEXT)
        provider.rotate("")
        new = provider.wrap("", PLAIN, CONTEXT)
        destruction = provider.destroy(old_id)
        assert destruction.complete is subject.completes
        if destruction.complete:
            assert destruction.until_ms is None
            subject.refused(KeyGone, lambda: provider.unwrap(old, CONTEXT))
        else:
            assert destruction.until_ms is not None and destruction.until_ms > time.time_ns() // 1_000_000
            subject.refused(KeyProviderError, lambda: provider.unwrap(old, CONTEXT))
        assert provider.unwrap(new, CONTEXT) == PLAIN
        assert provider.destroy(old_id) == destruction, "asking again tells the same"
        states = {item.key_id: item.state for item in provider.describe("")}
        gone = "destroyed" if destruction.complete else "pending-destruction"
        assert states.get(old_id, "destroyed") == gone
        assert provider.state(old_id) == gone

    def test_key_provider_reports_an_outage_as_unavailable_and_recovers_afterwards(
        self, subject: Subject
    ) -> None:
        provider = subject.provider
        wrapped = provider.wrap("", PLAIN, CONTEXT)
        key_id = wrapped.key_id
        with subject.outage():
            subject.refused(ProviderUnavailable, lambda: provider.wrap("", PLAIN, CONTEXT))
            subject.refused(ProviderUnavailable, lambda: provider.unwrap(wrapped, CONTEXT))
            subject.refused(ProviderUnavailable, lambda: provider.rotate(""))
            subject.refused(ProviderUnavailable, lambda: provider.describe(""))
            subject.refused(ProviderUnavailable, lambda: provider.state(key_id))
        assert provider.current_id("") == key_id, "a rotation that failed changed nothing"
        assert provider.unwrap(wrapped, CONTEXT) == PLAIN

    def test_key_provider_is_safe_to_use_from_several_threads(self, subject: Subject) -> None:
        provider = subject.provider
        failures: list[BaseException] = []

        def use(number: int) -> None:
            try:
                plain = bytes([number]) * 32
                for _ in range(5):
                    assert provider.unwrap(provider.wrap("", plain, CONTEXT), CONTEXT) == plain
            except BaseException as error:  # noqa: BLE001 - handed to the test
                failures.append(error)

        threads = [threading.Thread(target=use, args=(number,)) for number in range(8)]
        for thread in threads:
            thread.start()
        provider.rotate("")
        for thread in threads:
            thread.join()
        assert not failures

    def test_key_provider_reveals_no_secret_in_its_texts(
        self, subject: Subject, caplog: pytest.LogCaptureFixture
    ) -> None:
        caplog.set_level(logging.DEBUG)
        provider = subject.provider
        for check in (
            self.test_wrapped_key_cannot_be_unwrapped_with_another_context,
            self.test_key_provider_refuses_to_unwrap_modified_bytes,
            self.test_key_provider_reports_an_unknown_key_as_gone,
            self.test_key_provider_refuses_foreign_keys_oversized_input_and_destroying_the_current_key,
            self.test_key_provider_reports_an_outage_as_unavailable_and_recovers_afterwards,
        ):
            check(subject)
        described = [repr(item) for item in provider.describe("")]
        outputs = {"errors": "\n".join(subject.said), "log": caplog.text, "described": "\n".join(described)}
        assert len(subject.said) > 20
        assert not leaks([PLAIN, *subject.secrets], outputs)
        assert leaks([PLAIN], {"control": f"... {PLAIN!r}"})

    def test_key_provider_can_be_closed_twice(self, subject: Subject) -> None:
        subject.provider.wrap("", PLAIN, CONTEXT)
        subject.provider.close()
        subject.provider.close()
