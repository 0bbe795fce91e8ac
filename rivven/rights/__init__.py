"""Authorization and limits: ACLs, roles, Cedar policies, quotas and allowed networks."""
