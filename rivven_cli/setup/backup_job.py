"""The job --backup: turns the backup of installed nodes on or off."""

from __future__ import annotations

from rivven_cli.setup.backup_target import refuse_folder_for_several
from rivven_cli.setup.deployment import Deployment
from rivven_cli.setup.job import Backup, Job
from rivven_cli.setup.job_folders import INSTALL_LINE, Folder, Outcome


def change_backup(deployment: Deployment, backup: Backup) -> Outcome:
    members = deployment.members
    refuse_folder_for_several(backup, len(members))
    folders = [
        Folder(each.id, Job(each.host, each.id, deployment.cluster_id, backup=backup)) for each in members
    ]
    lines = [f"Next, {INSTALL_LINE}"]
    if len(members) > 1:
        lines.append(f"Each node restarts. After each: {deployment.command('cluster status --wait')}")
    lines.append(f"Then: {deployment.command('remote status')}")
    return Outcome(folders, lines)
