"""Which rule sets of a schema stop a writer that cannot encrypt."""

from types import SimpleNamespace

import pytest

from rivven_client import Refused
from rivven_client.formats.encryption_rules import check_schema

TAGGED = '{"confluent:tags": ["PII"]}'
REGISTRY = SimpleNamespace(referenced=lambda _schema, _context: [("other", TAGGED)])


def schema(text=TAGGED, member="domainRules", enable_at="ALL", **rule):
    rules = [{"name": "hide", "type": "ENCRYPT", "mode": "WRITEREAD", "tags": ["PII"]} | rule]
    return {"schema": text, "ruleSet": {member: rules, "enableAt": enable_at}}


@pytest.mark.parametrize(
    "described",
    [
        schema(),
        schema(mode="WRITE", disabled=False),
        schema("{}", tags=[]),
        schema("{}", "encodingRules", type="ENCRYPT_PAYLOAD"),
        schema("{}") | {"metadata": {"tags": {"**.email": ["PII"]}}},
        schema("{}") | {"references": [{"name": "other"}]},
    ],
)
def test_rule_that_would_encrypt_something_is_refused(described):
    with pytest.raises(Refused, match="hide"):
        check_schema(REGISTRY, "t-value", described)


@pytest.mark.parametrize(
    "described",
    [
        {"schema": TAGGED},
        schema("{}"),
        schema(disabled=True),
        schema(mode="READ"),
        schema(type="CEL"),
        schema(enable_at="NONE"),
    ],
)
def test_rule_that_would_encrypt_nothing_stops_no_writer(described):
    assert check_schema(REGISTRY, "t-value", described) is None
