"""Operations on the keys of all nodes of a cluster. No key leaves its node."""
