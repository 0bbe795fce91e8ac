"""`rivven schema`: manages the schema registry, and converts records with its schemas."""
