"""What somebody may do: access rules, roles, Cedar policies, quotas and allowed networks."""
