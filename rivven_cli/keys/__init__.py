"""`rivven keys`: manages the keys of encrypted storage."""
