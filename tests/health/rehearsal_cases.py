"""A node that only rehearses a restore."""

from contextlib import closing

from tests.cli.in_process import QUICK_LOGINS
from tests.features.tiered_storage.backups import FEW_PARTITIONS, backed_up, wait_for_backup
from tests.features.tiered_storage.rehearsals import Rehearsal
from tests.health.stage import proves
from tests.shipped.broker import ShippedBroker
from tests.shipped.kms import ACCESS_KEY, REGION, MotoServer


@proves("REHEARSAL")
def rehearsed_restore(stage):
    with MotoServer(stage.directory) as moto, closing(moto.client("s3")) as s3:
        s3.create_bucket(Bucket="logs", CreateBucketConfiguration={"LocationConstraint": REGION})
        remote = {"bucket": "logs", "region": REGION, "endpoint_url": moto.url}
        for name, text in zip(("access_key_id", "secret_access_key"), ACCESS_KEY, strict=True):
            (stage.directory / name).touch(0o600)
            (stage.directory / name).write_text(text)
            remote[name] = f"file:{stage.directory / name}"
        extra = QUICK_LOGINS | backed_up(remote | {"backup": True, "backup_interval": 1})
        with ShippedBroker(stage.directory / "real", settings=FEW_PARTITIONS, extra=extra) as real:
            wait_for_backup(real)
            rehearsal = Rehearsal(real, stage.directory / "rehearsal", moto.url)
            rehearsal.make()
            with rehearsal:
                [finding] = stage.see(rehearsal)
                assert not finding.unhealthy
            stage.see_gone(real)
