"""Judges the answer of ``GET /v1/cluster``, for the broker's check and for the command. Pure.

`judge.judge_cluster` is the entry. Each other module has the codes of one subject, and finds them.
"""
