"""Stores the remote part of logs in an object store. It does not depend on partitions or key stores.

- A piece has consecutive batches of one segment, and then a *footer*. That divides them into *blocks* of
  about 64 KiB, and has each block's checksum and largest timestamp.
- An *extent* is the blocks of a piece that one download fetches.
- The *manifest* lists a partition's pieces in offset order. Its root object, the *head*, lists the newest
  pieces itself, and older ones through *pages*. Only the head is ever overwritten. A *span* is an entry of
  the head: a page or a piece.
- A *folder* is the key prefix of a partition's objects.
- The *generation* counts how often the cluster was restored from the bucket.
"""
