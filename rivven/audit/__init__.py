"""The audit trail: a signed chain of lines about identities, permissions and configuration.

The packages `api`, `http` and `app` report events to it. It affects a request in one way only: an
administrative change is refused if its intent cannot be recorded. It never holds payloads or secrets.
"""
