"""What the coordinators of groups and transactions share: one machine per partition of an internal topic."""
