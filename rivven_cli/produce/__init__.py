"""`rivven produce`: writes records from arguments, files and standard input."""
