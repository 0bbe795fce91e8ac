"""`rivven setup`: writes the files that the nodes of a new deployment need."""
