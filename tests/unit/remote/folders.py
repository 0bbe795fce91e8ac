"""Backup folders on the real file system."""

from contextlib import asynccontextmanager

from rivven.remote.folder.bucket import FolderBucket
from rivven.remote.folder.preparation import prepare_folder


def prepared(folder):
    prepare_folder(folder, folder.with_name("data"), folder.with_name("data-keys"), same_disk=True)
    return folder


@asynccontextmanager
async def folder_bucket(folder, timeout_secs=3600, apart=()):
    bucket = FolderBucket(folder, timeout_secs, apart)
    try:
        yield bucket
    finally:
        await bucket.close()
