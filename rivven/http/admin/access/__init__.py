"""Routes about who may do what: users, tokens, roles, policies, sessions, revocations and quotas."""
