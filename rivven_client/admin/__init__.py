"""The parts of `Admin`: its calls by subject, the routes of the Admin API (`rest`), and their HTTP client.

The public classes are in `rivven_client.administration` and, for asyncio, `rivven_client.admin_client`.
"""
