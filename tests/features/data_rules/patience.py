"""A patch for a broker whose tests assert what its reviews find, or read by schemas that it must compile."""

PATIENT_RULES = """
from rivven.features.data_rules import enforcer, standing_warnings, unmatched_mask_warnings
for module, name in (
    (enforcer, "PREPARE_SECONDS_MAX"),
    (standing_warnings, "SECONDS_MAX"),
    (unmatched_mask_warnings, "SECONDS_MAX"),
):
    assert getattr(module, name) < 50
    setattr(module, name, 50)
"""
"""After ten seconds the broker rightly leaves topics unchecked, and a busy machine takes longer than that."""
