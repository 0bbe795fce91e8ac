"""`rivven query`: runs SQL over topics."""
