"""`rivven cluster`: shows, grows, shrinks and repairs a cluster."""
