"""`rivven consume`: prints the records of topics."""
