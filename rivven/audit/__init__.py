"""The audit trail: a signed chain of lines about identities, permissions and configuration.

The packages `api`, `http` and `app` report events to it. It affects a request in one way only: an
administrative change is refused if its intent cannot be recorded. It never holds payloads or secrets.
"""

from rivven.workers.registry import register_jobs

register_jobs("rivven.audit.jobs", "search_trail", "read_trail", "find_tokens", "verify_trail")
