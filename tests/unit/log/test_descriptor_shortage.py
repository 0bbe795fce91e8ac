"""Out of descriptors: what waits, what gives up at once, and that nothing goes offline for it."""

from __future__ import annotations

import errno

import pytest

from rivven.log.descriptor_shortage import PAUSE_SECONDS, TRIES_MAX, is_shortage, with_retries


class _Step:
    def __init__(self, *errors: int) -> None:
        self.errors = list(errors)
        self.calls = 0

    def __call__(self) -> str:
        self.calls += 1
        if self.errors:
            raise OSError(self.errors.pop(0), "no")
        return "done"


@pytest.mark.parametrize("code", [errno.EMFILE, errno.ENFILE])
def test_file_operation_is_retried_until_a_descriptor_is_available(code: int) -> None:
    pauses: list[float] = []
    step = _Step(code, code, code)
    assert with_retries(step, pauses.append) == "done"
    assert pauses == [PAUSE_SECONDS] * 3
    assert step.calls == 4


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC, errno.ENOENT])
def test_errors_other_than_a_descriptor_shortage_are_raised_without_a_retry(code: int) -> None:
    pauses: list[float] = []
    step = _Step(errno.EMFILE, code)
    with pytest.raises(OSError) as raised:
        with_retries(step, pauses.append)
    assert raised.value.errno == code
    assert (step.calls, len(pauses)) == (2, 1)


def test_wait_for_a_file_descriptor_is_bounded() -> None:
    step = _Step(*[errno.EMFILE] * (TRIES_MAX + 1))
    with pytest.raises(OSError) as raised:
        with_retries(step, lambda _seconds: None)
    assert is_shortage(raised.value)
    assert step.calls == TRIES_MAX + 1


def test_only_emfile_and_enfile_count_as_a_descriptor_shortage() -> None:
    assert is_shortage(OSError(errno.EMFILE, "")) and is_shortage(OSError(errno.ENFILE, ""))
    assert not is_shortage(OSError(errno.EIO, ""))
    assert not is_shortage(ValueError())
    assert not is_shortage(None)
