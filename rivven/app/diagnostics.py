"""What a node tells about itself for `rivven debug`. It reads no environment, no secret and no partition."""

from __future__ import annotations

import os
import platform
import ssl
from importlib.metadata import distributions
from typing import Any

from rivven import __version__
from rivven.app.services import Services
from rivven.core.time_slices import current_time_slice
from rivven.http.metrics_exposition import Exposition
from rivven.telemetry.log_levels import LEVELS, LOGGERS, level_name
from rivven.telemetry.logs import recent_log
from rivven.telemetry.redaction import redact_configuration


async def diagnose(s: Services, levels_only: bool) -> dict[str, Any]:
    now_ms = s.clock.now_ms()
    levels = {
        "configured": level_name(LEVELS.configured),
        "loggers": [_describe_logger(name, now_ms) for name in LOGGERS],
    }
    if levels_only:
        return levels
    stalls = [
        {"at_ms": at_ms, "seconds": round(seconds, 3), "cause": cause}
        for at_ms, seconds, cause in s.metrics.stalls.recent
    ]
    await s.metrics.refresh()
    return levels | {
        "versions": await _versions(),
        "configuration": redact_configuration(s.config.model_dump(mode="json", by_alias=True)),
        "settings": {scope or "cluster": dict(own) for scope, own in s.metadata.image.broker_configs.items()},
        "health": s.health() | {"live": s.live(), "ready": s.ready(), "now_ms": now_ms},
        "stalls": stalls,
        "metrics": Exposition(s.metrics, tenants=True).render().decode(),
        "log": recent_log(),
    }


def _describe_logger(name: str, now_ms: int) -> dict[str, Any]:
    left = LEVELS.seconds_left(name)
    return {
        "logger": name,
        "level": level_name(LEVELS.level(name)),
        "falls_back_at_ms": None if left is None else now_ms + round(left * 1000),
        "about": LOGGERS[name],
    }


async def _versions() -> dict[str, Any]:
    packages = set()
    async for [package] in current_time_slice().slices(distributions(), 1):
        if "Version" in (found := package.metadata):
            packages.add(f"{found['Name']} {found['Version']}")
    return {
        "rivven": __version__,
        "python": platform.python_version(),
        "system": f"{platform.system()} {platform.release()} {platform.machine()}",
        "cores": os.cpu_count(),
        "openssl": ssl.OPENSSL_VERSION,
        "packages": sorted(packages),
    }
