"""Code shared by the group and transaction coordinators: a state machine per internal partition."""
