"""The audit trail: a signed chain of lines about identities, permissions and configuration.

The packages `api`, `http` and `app` report events to it. It affects a request in one way only: an
administrative change is refused if its intent cannot be recorded. It never holds payloads or secrets.

A *sink* is a destination of lines, such as the file or syslog. The chain's *head* is the next sequence number
and the last line's hash. The *backlog* is the events that a required sink has not accepted yet.
"""

from rivven.workers.registry import register_jobs

register_jobs("rivven.audit.trail_read_jobs", "search_trail", "read_trail", "find_tokens", "verify_trail")
