"""Policy as code: Cedar policies from a directory as an `Authorizer`.

`vocabulary`, `statements` and `expressions` are pure, `policies` reads a directory into `ValidatedPolicies`,
`linter` judges it, `evaluation` asks the Cedar engine, `engine` is the authorizer, `store` follows the
directory. Only `binding` touches the optional package.
"""
