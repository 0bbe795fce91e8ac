"""What the broker, the client and the key providers all need, such as the clock and Kafka's error codes.

This package imports no other package of Rivven. It is part of both distributions.
"""
