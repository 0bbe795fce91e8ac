"""`rivven bridge`: mirrors topics from another cluster."""
