"""The `rivven` command: every subcommand is imported only when it is used.

A subcommand with several files has a package, whose `commands` module defines it. The other subcommands are
in `commands/`. The modules at the top are the parts that they share.

It talks to brokers through rivven_client. It imports the broker package for `server`, for offline tools such
as `log` and `config`, and for shared parsing and validation, such as the password rules.
"""
