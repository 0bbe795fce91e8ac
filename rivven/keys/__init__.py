"""Keys: providers of key encryption keys, the key store, topic keys, and what is derived from them.

A *ring* is all keys of one topic. A *plain* segment is one that is not sealed. `key_store` explains topic
keys and data keys.
"""
