"""The source's side of a bridge. A broker that no bridge reads imports none of it."""
