"""The gate, and the handlers of the Kafka APIs behind it.

A handler translates a request into calls, and their results into a response. It holds no business rules.
"""
