"""Texts that begin like a secret. Repeated, they make a careless pattern take quadratic time."""

BEGINNINGS = (
    "x",
    "c=",
    "c=a,r=",
    "password",
    'password="',
    "password = ",
    "bearer ",
    "rvn_",
    "rvn_abcdefghijkl2345",
    "-----BEGIN PRIVATE KEY-----",
    "\\\\",
)
