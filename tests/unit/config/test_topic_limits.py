"""`tenants.topic_limits` takes only bounds that can apply."""

import pytest
from pydantic import ValidationError

from rivven.config.tenants import TenantsConfig


@pytest.mark.parametrize(
    ("limits", "reason"),
    [
        ({"retention": {"max": 1}}, "not a numeric topic setting"),
        ({"cleanup.policy": {"max": 1}}, "not a numeric topic setting"),
        ({"retention.ms": {"min": 2, "max": 1}}, "max is below its min"),
    ],
)
def test_tenant_topic_limit_that_cannot_apply_is_refused(limits, reason):
    with pytest.raises(ValidationError, match=reason):
        TenantsConfig(topic_limits=limits)
