"""Filters a long list of names by the caller's rights or by its pattern, pausing for other requests."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Any, Final

from rivven.api.name_authorization import filter_with_pauses
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, RivvenError
from rivven.rights.request_access import Access
from rivven.types import Operation, ResourceType

PATTERN_CHARACTERS_MAX: Final = 4_096
"""Limit (Consumer groups): a subscription regex, in characters.
Refusal: `INVALID_REGULAR_EXPRESSION` (128)."""

PATTERN_STEPS_MAX: Final = 5_000
"""The size of a compiled pattern. Matching takes at most this many steps for each byte of a name.

Limit (Consumer groups): instructions of a compiled subscription regex.
Refusal: `INVALID_REGULAR_EXPRESSION` (128).
"""

MATCH_STEPS_MAX: Final = 256 * PATTERN_STEPS_MAX
"""The most matching steps for one name: 20 ms without a pause. No topic name is long enough to exceed it."""

_UNICODE_CLASS_STEPS: Final = 500
_PATTERN_MEMORY: Final = 256 << 10


async def visible_names(
    access: Access, operation: Operation, resource_type: ResourceType, names: Iterable[str]
) -> set[str]:
    """Returns the names that the caller has permission to see, like `Names.visible`.

    It serves callers without a Kafka request, such as the routes of the Admin API.
    """
    return set(
        await current_time_slice().through(filter_with_pauses(access, operation, resource_type, names, str))
    )


async def matching_names[T](pattern: str, names: Iterable[T], shown: Callable[[T], str] = str) -> list[T]:
    """Returns the names that a regular expression in RE2's syntax matches in full.

    Each name is matched as `shown` presents it to the caller. Raises INVALID_REGULAR_EXPRESSION.
    """
    turn, left, found = current_time_slice(), list(names), []
    compiled = _compile(pattern)
    bytes_max = MATCH_STEPS_MAX // compiled.programsize
    for name in left:
        if turn.over():
            await turn.next()
        text = shown(name).encode()
        if len(text) > bytes_max:
            raise _invalid_pattern_error(
                "the regular expression is too complex to match against the longest name"
            )
        if compiled.fullmatch(text):
            found.append(name)
    return found


def _compile(pattern: str) -> Any:
    import re2

    if len(pattern) > PATTERN_CHARACTERS_MAX:
        raise _invalid_pattern_error(
            f"the regular expression is longer than {PATTERN_CHARACTERS_MAX} characters"
        )
    # RE2 expands repetitions and Unicode classes before it checks its own limit, which can take 200 ms.
    repeated = sum(map(int, re.findall(r"\{(?:[0-9]+,)?([0-9]+),?\}", pattern)))
    if repeated + _UNICODE_CLASS_STEPS * pattern.lower().count(r"\p") > PATTERN_STEPS_MAX:
        raise _invalid_pattern_error("the regular expression is too complex")
    options = re2.Options()
    options.max_mem, options.never_capture, options.log_errors = _PATTERN_MEMORY, True, False
    try:
        compiled = re2.compile(pattern.encode(), options)
    except re2.error as error:
        raise _invalid_pattern_error(error.args[0].decode(errors="replace")) from None
    if compiled.programsize > PATTERN_STEPS_MAX:
        raise _invalid_pattern_error("the regular expression is too complex")
    return compiled


def _invalid_pattern_error(reason: str) -> RivvenError:
    return RivvenError(f"the pattern is not valid: {reason}", ErrorCode.INVALID_REGULAR_EXPRESSION)
