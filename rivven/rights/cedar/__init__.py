"""Policy as code: Cedar policies from a directory as an `Authorizer`.

`vocabulary`, `statements` and `expressions` are pure. `policies` reads a directory into `ValidatedPolicies`,
`linter` checks them, `evaluation` calls Cedar, `engine` is the authorizer, and `store` watches the directory.
Only `cedarpy_wrapper` imports the optional package.
"""
