"""The provider's limits. The manual's tools import them, also where python-ldap is not installed."""

from typing import Final

VISITED_GROUPS_MAX: Final = 1000
"""Bounds the work of one login. Groups outside `group_base` count too.

Limit (Authentication): LDAP groups that are followed for one user. Refusal: `REQUEST_TIMED_OUT` (7); 503.
"""
