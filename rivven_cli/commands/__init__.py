"""The commands that need one file each. `rivven_cli.main` lists them, and imports one when it runs."""
