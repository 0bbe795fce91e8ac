"""The handlers of the Kafka APIs, and the gate that authorises and audits each request before them.

A handler translates a request into calls, and their results into a response. It holds no business rules.
"""
