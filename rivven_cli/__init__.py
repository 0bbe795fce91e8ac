"""The `rivven` command: one module per noun, everything loaded when it is used.

It talks to brokers through rivven_client. It imports the broker package for `server`, for offline tools such
as `log` and `config`, and for shared parsing and validation, such as the password rules.
"""
