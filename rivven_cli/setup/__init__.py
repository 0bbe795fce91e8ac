"""`rivven setup`: writes a folder for each node that a job creates or changes, and installs it on the node.

On the administrator's machine, `first_day`, `node_jobs`, `renewal`, `secret_rotation` and `backup_job` each
write folders. A folder's `job.json` is a `Job`. On the node, its `install.sh` hands that to `applying`.
"""
