"""The handlers of the Kafka APIs, and the gate that authorises and audits each request before them.

A handler translates a request into calls, and their results into a response. It holds no business rules.

Terms
-----
- A *row* is the entry of one API in `api.api_table`.
- An *entry* of a response is one partition's part of it.
- A *stored* name has its namespace's prefix. A *local* name, as clients use it, has none.
"""
