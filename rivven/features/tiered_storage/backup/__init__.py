"""The backup in the bucket: uploads of metadata and key stores, the backup's age, and the restore."""
