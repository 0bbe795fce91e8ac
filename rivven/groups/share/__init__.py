"""Share groups (KIP-932, ADR 0020): members, and the delivery state of records. Imported at first use."""
