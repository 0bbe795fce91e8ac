"""The values that several sections of the configuration file share: addresses, paths, times, strictness."""

from __future__ import annotations

import functools
import ipaddress
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, get_args, get_origin

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    ValidationError,
    WithJsonSchema,
    model_validator,
)

from rivven.config.units import configured_number

BOTH_FAMILIES = ""
"""The host of a `bind` such as ``:9092``, which listens on all addresses of IPv4 and of IPv6."""


class Address(NamedTuple):
    """A host (name, IPv4 or IPv6 without brackets, or `BOTH_FAMILIES`) and a TCP port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def loopback(self) -> bool:
        """Whether only this machine can reach it."""
        if self.host == "localhost":
            return True
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return False


def parse_address(text: str) -> Address:
    """Parses ``host:port`` or ``[v6]:port``, where port 0 asks the system for a free one.

    Raises ValueError with the reason.
    """
    if "://" in text:
        raise ValueError(f"{text!r} is not of the form host:port: leave out the scheme and the //")
    host, colon, port = text.rpartition(":")
    if host == "*":  # as Kafka, nginx and others write "all addresses"
        host = "0.0.0.0"  # noqa: S104
    if not colon or not host:
        raise ValueError(f"{text!r} is not of the form host:port")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
        try:
            ipaddress.IPv6Address(host)
        except ValueError:
            raise ValueError(f"[{host}] is not an IPv6 address") from None
    elif ":" in host:
        raise ValueError(f"an IPv6 address needs brackets: [{host}]:{port}")
    if not re.fullmatch(r"[0-9]{1,5}", port, re.ASCII) or int(port) > 65_535:
        raise ValueError(f"{port!r} is not a port (0 to 65535)")
    return Address(host, int(port))


def parse_bind(text: str) -> Address:
    """Parses an address to listen on, whose host may be left out. Raises ValueError with the reason."""
    if text.rfind(":") == 0:
        return Address(BOTH_FAMILIES, parse_address(f"*{text}").port)
    return parse_address(text)


def _is_bind(text: str) -> str:
    parse_bind(text)
    return text


def _is_address(text: str) -> str:
    parse_address(text)
    return text


def check_path(given: object) -> object:
    """Raises ValueError for an empty path, as a template leaves it. It would be the working directory."""
    if isinstance(given, str) and not given.strip():
        raise ValueError("the path is empty: name one, or leave the setting out")
    return given


def convert_values(
    values: Mapping[str, object], convert: Callable[[str, object], object]
) -> dict[str, object]:
    """Converts a section's values in a validator. A ValueError of `convert` is reported at its key."""
    converted = {}
    for key, value in values.items():
        try:
            converted[key] = convert(str(key), value)
        except ValueError as error:
            raise ValidationError.from_exception_data(
                "section",
                [{"type": "value_error", "loc": (str(key),), "input": None, "ctx": {"error": error}}],
            ) from None
    return converted


HostPort = Annotated[str, AfterValidator(_is_address)]
BindAddress = Annotated[str, AfterValidator(_is_bind)]
FilePath = Annotated[Path, BeforeValidator(check_path), AfterValidator(Path.expanduser)]
Seconds = Annotated[float, Field(gt=0, le=86_400)]

ANY_VALUE_SCHEMA = {
    "anyOf": [{"type": kind} for kind in ("string", "number", "boolean", "array", "object", "null")]
}
PluginValue = Annotated[Any, WithJsonSchema(ANY_VALUE_SCHEMA)]
"""A value among a plug-in's `options`. Its schema names the types, so tools see that a text is still one."""


class Strict(BaseModel):
    """The base of the configuration's sections.

    They are immutable, and refuse unknown keys and wrong types.

    Values from a fixed set are accepted in any letter case, and amounts may have a unit.
    """

    # `defer_build`: only `Config` is ever validated, and also building each section doubled the time.
    model_config = ConfigDict(extra="forbid", frozen=True, hide_input_in_errors=True, defer_build=True)

    @model_validator(mode="before")
    @classmethod
    def _normalize_input(cls, values: object) -> object:
        if not isinstance(values, dict):
            return values
        words, numbers = _choices_by_field(cls), _numeric_fields(cls)

        def normalize(key: str, value: object) -> object:
            if isinstance(value, bool) and key in numbers:
                return str(value)  # Pydantic would take true for 1.
            return _normalize_value(key, value, words.get(key))

        return convert_values(values, normalize)


_OTHER_WORDS = {"warn": "warning", "tlsv1.2": "1.2", "tlsv1.3": "1.3"}


@functools.cache
def _choices_by_field(section: type[BaseModel]) -> dict[str, dict[str, str]]:
    """Returns the allowed values in lower case, for each field of a configuration section that has fixed
    choices.
    """
    found = {}
    for name, info in section.model_fields.items():
        words = _literal_choices(info.annotation)
        if words:
            found[info.alias or name] = {word.lower(): word for word in words}
    return found


@functools.cache
def _numeric_fields(section: type[BaseModel]) -> frozenset[str]:
    """Returns the keys of a section's fields that take a number and no boolean."""
    return frozenset(
        info.alias or name
        for name, info in section.model_fields.items()
        if {int, float} & {info.annotation, *get_args(info.annotation)}
    )


def _literal_choices(annotation: object) -> tuple[str, ...]:
    if get_origin(annotation) is Literal:
        return tuple(word for word in get_args(annotation) if isinstance(word, str))
    return tuple(word for inner in get_args(annotation) for word in _literal_choices(inner))


def _normalize_value(key: str, value: object, words: dict[str, str] | None) -> object:
    if isinstance(value, list) and words is not None:
        return [_normalize_value(key, item, words) for item in value]
    if not isinstance(value, str):
        return value
    if words is None:
        return configured_number(key, value)
    word = value.strip().lower()
    choice = words.get(word) or words.get(_OTHER_WORDS.get(word, word))
    return choice or configured_number(key, value)  # A size may also have a word, such as `auto`.
