"""Stores the remote part of logs in an object store. It does not depend on partitions or key stores."""
