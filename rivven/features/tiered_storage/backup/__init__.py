"""The backup in the bucket: what a node uploads beside the pieces, how old it is, and the restore."""
