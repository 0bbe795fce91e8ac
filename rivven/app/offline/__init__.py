"""What commands do with the data directory and the keys of a stopped broker."""
