"""Records over HTTP: three stateless routes that produce and read with the rights of their caller."""
