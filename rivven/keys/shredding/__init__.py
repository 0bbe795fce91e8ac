"""Shredding: making the data of a topic or a tenant unreadable by destroying its keys.

The stored record and the certificate of a shredding call it an "erasure". Removing single records from a log
is another operation, which `rivven.features.erasure` carries out.
"""
