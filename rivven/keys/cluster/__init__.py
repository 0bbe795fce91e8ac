"""Operations on the keys of all nodes of a cluster. No key leaves its node.

An *order* is an operation that every node must carry out on its own keys.
"""
