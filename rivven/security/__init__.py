"""Released import paths. The code is in `rivven.identity`, `rivven.rights` and `rivven_keys`."""
