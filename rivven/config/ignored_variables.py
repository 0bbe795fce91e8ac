"""Finds the variables that nearly name a key of the configuration, and so have no effect. Pure.

They cannot be refused: platforms and the client have RIVVEN_* variables too, and an operator may add others.
Only names are reported, and never values, which may be passwords.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterator, Mapping

from rivven.config.broker_settings import BROKER_SETTINGS
from rivven.config.cluster import SECRET_VARIABLE
from rivven.config.environment import ENVIRONMENT_PREFIX, broker_setting_variable, is_configuration_variable
from rivven.config.models import Config
from rivven.config.setting_paths import fields_of, model_for_key_path

SIMILARITY_MIN = 0.9
"""How alike two names must be. This allows a slip of a letter or two, but not another word."""

_OF_A_SERVICE = re.compile(r"_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_\w+)?)$")
"""Kubernetes sets these for each service, such as rivven or rivven-admin, and also NAME_PORT=tcp://..."""

_OWN = re.compile(rf"{SECRET_VARIABLE}|{ENVIRONMENT_PREFIX}(DEV_\w+|HEALTH_FILE|EVENT_LOOP)")
"""The broker's variables that are no keys."""

_LIST_INDEX = re.compile(r"(?<=_)\d+(?=_)")


def ignored_variable_warnings(config: Config, env: Mapping[str, str]) -> list[str]:
    """Returns one line for each variable that was probably meant for a key, with the name to use."""
    ignored = [variable for variable in sorted(env) if _may_be_a_slip(variable, env[variable])]
    if not ignored:
        return []
    known = _variables_by_letters()
    warnings = []
    for variable in ignored:
        meant = _variable_meant(variable, known)
        # A variable may only carry its value to the right one, as Kubernetes' $(NAME) does.
        if meant is None or env.get(meant) == env[variable] or _is_a_secrets_source(config, variable):
            continue
        warnings.append(f"the variable {variable} names no setting, and is ignored; did you mean {meant}?")
    return warnings


def _is_a_secrets_source(config: Config, variable: str) -> bool:
    return repr(f"env:{variable}") in repr(config.model_dump(mode="json"))


def _may_be_a_slip(variable: str, value: str) -> bool:
    if not variable.upper().startswith(ENVIRONMENT_PREFIX) or is_configuration_variable(variable):
        return False
    is_of_a_service = _OF_A_SERVICE.search(variable) or value.startswith(("tcp://", "udp://", "sctp://"))
    return not is_of_a_service and not _OWN.fullmatch(variable)


def _variable_meant(variable: str, known: Mapping[str, str]) -> str | None:
    near = difflib.get_close_matches(_letters_of(variable), known, n=1, cutoff=SIMILARITY_MIN)
    if not near:
        return None
    index = _LIST_INDEX.search(variable)
    return _LIST_INDEX.sub(index[0], known[near[0]], count=1) if index else known[near[0]]


def _letters_of(variable: str) -> str:
    """Returns a name without its prefix, separators and list indexes, in which most slips are made."""
    return re.sub("[^A-Z]", "", variable.upper().removeprefix(ENVIRONMENT_PREFIX))


def _variables_by_letters() -> dict[str, str]:
    known = {}
    for name in BROKER_SETTINGS:  # People write these with and without their section.
        known[_letters_of(name)] = known[_letters_of(f"broker.{name}")] = broker_setting_variable(name)
    return known | {_letters_of(variable): variable for variable in _variables_below(())}


def _variables_below(location: tuple[int | str, ...]) -> Iterator[str]:
    """Yields the variable of each key in a section. It names a list's first entry."""
    model = model_for_key_path(location)
    if model is None:
        yield ENVIRONMENT_PREFIX + "__".join(map(str, location)).upper()
        return
    for key, info in fields_of(model).items():
        below = (*location, key)
        is_list = str(info.annotation).startswith("list") and model_for_key_path(below) is not None
        if below != ("broker",):
            yield from _variables_below((*below, 0) if is_list else below)
