"""Ownership labels (`Mark` on the wire), which record what each named set of `rivven apply` has created."""
