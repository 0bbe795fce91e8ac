"""Advice for the KAFKA_* variables of Kafka's images, which people keep when they change the image. Pure.

Only variables that name a setting of Kafka are reported, and never their values, which may be passwords.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from rivven.config.broker_settings import BROKER_SETTINGS
from rivven.config.environment import broker_setting_variable
from rivven.config.server_properties import unknown_setting_advice

_INSTEAD = {
    r"advertised\.(listeners|host\.name|port)": (
        "use RIVVEN_LISTENERS__0__ADVERTISED, or RIVVEN_DEV_HOST for a container without a configuration file"
    ),
    r"listeners|port": "use RIVVEN_LISTENERS__0__BIND",
    r"listener\.security\.protocol\.map": (
        "use RIVVEN_LISTENERS__0__PROTOCOL, or RIVVEN_DEV_PLAINTEXT for tests in a container"
    ),
    r"(broker|node)\.id": "use RIVVEN_NODE__ID",
    r"broker\.rack": "use RIVVEN_NODE__RACK",
    r"log\.dirs?": "use RIVVEN_DATA_DIR",
    r"controller\.quorum\.(voters|bootstrap\.servers)": (
        "leave it out for one node; for several use RIVVEN_CLUSTER__JOIN, or RIVVEN_DEV_NODES in containers"
    ),
    r"(kraft\.)?cluster\.id": "the first start makes the cluster's id; leave it out",
    r"(heap\.|jvm\.performance\.)?opts": "there is no JVM; leave it out",
    r"jmx\..*": "use RIVVEN_METRICS__BIND, for Prometheus",
    r"log4j\..*": "use RIVVEN_LOGGING__LEVEL",
    r"create\.topics": "use `rivven topic create` or `rivven apply`",
    r"remote\.log\.storage\.system\.enable": "use the section storage.remote",
}
"""Advice by the setting's name, where a variable serves better than the advice for a file."""

_OF_KAFKA = "is a Kafka setting: "


def kafka_variable_warnings(env: Mapping[str, str]) -> list[str]:
    """Returns one line for each variable that would configure Kafka, with what to use instead."""
    warnings = []
    for variable in sorted(env):
        named = re.fullmatch(r"KAFKA_(?:CFG_)?([A-Z0-9_]+)", variable)
        # Kubernetes sets KAFKA_PORT=tcp://... for a service called kafka.
        if named is None or env[variable].startswith("tcp://"):
            continue
        if advice := _advice_for_variable(named[1].lower().replace("_", ".")):
            warnings.append(f"the variable {variable} does not configure Rivven: {advice}")
    return warnings


def _advice_for_variable(name: str) -> str | None:
    for names, advice in _INSTEAD.items():
        if re.fullmatch(names, name):
            return advice
    if name in BROKER_SETTINGS:
        return f"use {broker_setting_variable(name)}"
    for_a_file = unknown_setting_advice(name)
    return for_a_file.removeprefix(_OF_KAFKA) if for_a_file.startswith(_OF_KAFKA) else None
