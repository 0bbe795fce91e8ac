"""`rivven rules`: manages the rules that validate, mask and detect data."""
