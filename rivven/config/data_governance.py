"""The section `data_governance`: the protection of masks, and detection of personal data at this node."""

from __future__ import annotations

from typing import Literal, Self

from pydantic import Field, model_validator

from rivven.config.value_types import Strict

Severity = Literal["low", "medium", "high", "critical"]

_BUILTIN: dict[str, Severity] = {
    **dict.fromkeys(("credit_card", "iban", "ssn"), "high"),
    **dict.fromkeys(("email", "ip_address", "phone"), "medium"),
}
_PATTERNS_MAX = 64
"""Limit (JSON Schema and patterns): patterns in a section `pii_detection`. Refusal: exit code 3; the error
names file and key."""


class PiiAction(Strict):
    """What the broker does when it detects personal data of one severity."""

    type: Literal["warn", "mask", "reject"] = Field(description="Report, mask, or reject the batch.")
    severity: Severity = Field(description="The pattern severity that triggers this action.")


class PiiPattern(Strict):
    """A pattern that detects one kind of personal data."""

    name: str = Field(
        pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$",
        description=f"The pattern's name in findings. Built-in patterns: {', '.join(_BUILTIN)}.",
    )
    regex: str | None = Field(
        default=None, max_length=1_024, description="The pattern in RE2 syntax; optional if built in."
    )
    severity: Severity = Field(default="high", description="Chooses the action.")
    check: Literal["none"] | None = Field(
        default=None, description="`none` skips a built-in pattern's validation, such as Luhn's."
    )

    @model_validator(mode="after")
    def _check_regex(self) -> Self:
        if self.regex is None:
            if self.name not in _BUILTIN:
                raise ValueError(
                    f"the pattern {self.name} needs a regex; the built-in patterns are {', '.join(_BUILTIN)}"
                )
            return self
        import re2

        options = re2.Options()
        options.log_errors = False
        try:
            expression = re2.compile(self.regex.encode(), options)
        except re2.error as error:
            why = error.args[0].decode(errors="replace")
            raise ValueError(f"RE2 refuses the regex of {self.name}: {why}") from None
        if expression.search(b"") is not None:
            raise ValueError(f"the regex of {self.name} matches the empty text")
        return self


def _require_one_set(regexes: list[str]) -> None:
    """Check now that RE2 can compile all patterns as one set, or else every write would fail later."""
    if not regexes:
        return
    import re2

    options = re2.Options()
    options.log_errors = False
    options.max_mem //= 2  # The built-in ones need room too.
    together = re2.Set.SearchSet(options)
    try:
        for regex in regexes:
            together.Add(regex)
        together.Compile()
    except re2.error:
        raise ValueError("patterns: the regular expressions together are too large for RE2") from None


class PiiDetectionConfig(Strict):
    """Which personal data to detect in records, and what to do when it is found."""

    enabled: bool = Field(
        default=False, description="Whether records produced to this node are scanned for personal data."
    )
    actions: list[PiiAction] = Field(default=[], description="One action per pattern severity in use.")
    patterns: list[PiiPattern] = Field(
        default=[],
        max_length=_PATTERNS_MAX,
        description="If empty, detects credit_card, iban, ssn (high); email, ip_address, phone (medium).",
    )

    def in_force(self) -> list[PiiPattern]:
        return self.patterns or [PiiPattern(name=name, severity=level) for name, level in _BUILTIN.items()]

    @model_validator(mode="after")
    def _has_actions(self) -> Self:
        if not self.enabled:
            return self
        severities = [action.severity for action in self.actions]
        if len(set(severities)) < len(severities):
            raise ValueError("actions: a severity has two actions")
        names = [pattern.name for pattern in self.patterns]
        if len(set(names)) < len(names):
            raise ValueError("patterns: two patterns have the same name")
        for pattern in self.in_force():
            if pattern.severity not in severities:
                raise ValueError(f"{pattern.name} has the severity {pattern.severity}, which has no action")
        _require_one_set([pattern.regex for pattern in self.patterns if pattern.regex])
        return self


class DataGovernanceConfig(Strict):
    """This node's settings for data rules (`rivven rules`): protection of masks,
    detection of personal data.
    """

    protect_masks: bool = Field(
        default=False,
        description="Reject a data rule change that unmasks fields, unless the request names each such mask "
        "(--lift).",
    )
    pii_detection: PiiDetectionConfig = Field(
        default=PiiDetectionConfig(), description="Detection of personal data."
    )
