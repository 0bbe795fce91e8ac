"""Providers of key encryption keys: a keyring file, AWS KMS, Google Cloud KMS, Vault or OpenBao, and PKCS#11.

Both the broker and the client encrypt with them, so this package imports neither. It also holds the key
files and the references to secrets that the providers read.
"""
