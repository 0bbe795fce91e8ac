"""Transactions: one pure machine per partition of `__transaction_state` (ADR 0019).

`machine` decides, `coordinator` drives it, `markers` tells the partitions, and handlers use `service`.
"""
