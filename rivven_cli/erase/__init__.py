"""`rivven erase`: erases people's records."""
