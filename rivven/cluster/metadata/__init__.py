"""Cluster metadata as one journaled state machine: topics, credentials, ACLs, configs and producer ids."""
