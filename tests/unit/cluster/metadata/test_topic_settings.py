"""Kafka's settings with one value here, and the policy that is none."""

from __future__ import annotations

import pytest

from rivven.cluster.metadata.topic_settings import (
    FIXED,
    KNOWN,
    canonical,
    needs_newer_record_version,
    running_config,
)
from rivven.config.settings import SettingError
from rivven.config.topic_settings import topic_config


@pytest.mark.parametrize("name", FIXED)
def test_fixed_topic_setting_accepts_only_its_default(name: str) -> None:
    setting = FIXED[name]
    default = setting.format(setting.default)
    assert default is not None
    assert canonical(setting, f" {default} ") == default
    for other in ("7", "true", "*"):
        if other != default:
            with pytest.raises(ValueError, match=r"not|neither"):
                canonical(setting, other)


@pytest.mark.parametrize(("text", "policy"), [("", set()), (" ", set()), ("compact", {"compact"})])
def test_topic_without_a_cleanup_policy_keeps_all_records(text: str, policy: set[str]) -> None:
    own = {"cleanup.policy": canonical(KNOWN["cleanup.policy"], text), "retention.ms": "5"}
    config = running_config(own, {})
    assert (config.cleanup_policy, config.retention_ms) == (policy, 5)
    assert config is running_config(dict(own), {})
    assert needs_newer_record_version(own) is (not policy)


def test_fixed_topic_settings_do_not_change_the_running_configuration() -> None:
    own = {name: setting.format(setting.default) or "" for name, setting in FIXED.items()}
    assert running_config({**own, "retention.ms": "5"}, {}) == topic_config({"retention.ms": "5"})
    assert needs_newer_record_version(own)
    assert not needs_newer_record_version({"retention.ms": "5", "cleanup.policy": "delete"})
    with pytest.raises(SettingError):
        running_config({"no.such": "5"}, {})
