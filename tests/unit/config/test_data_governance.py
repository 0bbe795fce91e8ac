"""The section `data_governance`."""

import pytest
from pydantic import ValidationError

from rivven.config.data_governance import PiiDetectionConfig

WARN = {"type": "warn", "severity": "high"}


@pytest.mark.parametrize(
    ("actions", "patterns", "why"),
    [
        ([WARN], [{"name": "email", "severity": "low"}], "severity low, which has no action"),
        ([WARN], [], "severity medium, which has no action"),
        ([WARN, WARN | {"type": "mask"}], [{"name": "ssn"}], "two actions"),
        ([WARN], [{"name": "ssn"}, {"name": "ssn"}], "same name"),
        ([WARN], [{"name": "own", "regex": "(?=a)"}], "RE2 refuses the regex of own"),
        ([WARN], [{"name": "own", "regex": "a*"}], "empty text"),
        ([WARN], [{"name": f"p{n}", "regex": rf"{n}\pL{{50}}"} for n in range(9)], "too large"),
        ([WARN], [{"name": "own"}], "needs a regex"),
        ([WARN | {"type": "drop"}], [{"name": "ssn"}], "'warn', 'mask' or 'reject'"),
    ],
)
def test_unusable_pii_detection_configuration_is_refused(actions, patterns, why):
    with pytest.raises(ValidationError, match=why):
        PiiDetectionConfig.model_validate({"enabled": True, "actions": actions, "patterns": patterns})
