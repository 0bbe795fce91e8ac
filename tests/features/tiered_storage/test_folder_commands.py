"""`rivven remote init-folder`, and what `import-folder` does to buckets in every state."""

import json
import os
import stat
from contextlib import suppress
from functools import partial
from itertools import count

import pytest

from rivven.config.load import validate
from rivven.core.start_failures import StartFailed
from rivven.features.tiered_storage.backup import folder_import
from rivven.remote.bucket import NoVerdict
from rivven.remote.folder import preparation
from rivven.remote.folder.objects import MARKER
from rivven.testing.bucket import FakeBucket
from rivven_cli.exits import Exit
from tests.cli.in_process import run_command

OWNER = b'{"cluster_id":"ours","generation":0,"version":1}'
OBJECTS = {"owner": OWNER, "fence": b"token 1", "a/0/head": b"head", "a/0/piece": b"records"}
SETTINGS = {
    "listeners": [{"name": "main", "bind": "127.0.0.1:9092", "protocol": "sasl_plaintext"}],
    "insecure": True,
}


def init(folder, *options, code=Exit.OK):
    data = ("--data-dir", str(folder.parent / "data"))
    return run_command(["remote", "init-folder", str(folder), *data, *options], code)


def test_folder_is_prepared_once_and_closed_to_others(tmp_path):
    folder = tmp_path / "volume"
    (folder / "lost+found").mkdir(parents=True)
    folder.chmod(0o755)
    assert json.loads(init(folder, "--same-disk", "-o", "json").out)["created"]
    marker = (folder / MARKER).read_bytes()
    (folder / "owner").write_bytes(OWNER)
    assert not json.loads(init(folder, "-o", "json").out)["created"]
    assert (folder / MARKER).read_bytes() == marker
    assert stat.S_IMODE(folder.stat().st_mode) == 0o700


def test_unsuitable_directory_is_refused_and_left_as_it_was(tmp_path, monkeypatch):
    assert "--same-disk" in init(tmp_path / "volume", code=Exit.STORAGE).err
    assert "does not exist" in init(tmp_path / "unmounted/volume", "--same-disk", code=Exit.STORAGE).err
    assert "must be apart" in init(tmp_path / "data", "--same-disk", code=Exit.CONFIG).err
    assert "must be apart" in init(tmp_path / "data-keys", "--same-disk", code=Exit.CONFIG).err
    monkeypatch.setattr(preparation, "ROOT", tmp_path)
    assert "the root" in init(tmp_path / "volume", code=Exit.STORAGE).err
    assert os.listdir(tmp_path) == []
    (tmp_path / "used").mkdir()
    (tmp_path / "used/photos").touch()
    assert "photos" in init(tmp_path / "used", "--same-disk", code=Exit.STORAGE).err
    assert os.listdir(tmp_path / "used") == ["photos"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_root_gives_the_folder_to_the_owner_of_the_data_directory(tmp_path):
    (tmp_path / "data").mkdir()
    folder = tmp_path / "volume"
    for user in (4321, 4322):  # The second is that of a new machine.
        os.chown(tmp_path / "data", user, user)
        init(folder, "--same-disk")
        assert {path.stat().st_uid for path in (folder, *folder.rglob("*"))} == {user}


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_root_follows_only_its_own_links_to_a_folder(tmp_path):
    roots, services = tmp_path / "roots", tmp_path / "services"
    for directory in (roots, services, tmp_path / "data"):
        directory.mkdir()
    os.chown(tmp_path / "data", 4321, 4321)
    (services / "backup").symlink_to("../roots")
    os.lchown(services / "backup", 4321, 4321)
    (tmp_path / "volume").symlink_to(services / "backup")

    assert "another user's link" in init(tmp_path / "volume", "--same-disk", code=Exit.STORAGE).err
    assert (roots.stat().st_uid, os.listdir(roots)) == (0, [])
    os.lchown(services / "backup", 0, 0)
    init(tmp_path / "volume", "--same-disk")
    assert (roots / MARKER).stat().st_uid == 4321


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
@pytest.mark.parametrize("name", ["trial", "trial-rehearsal-keys"])
def test_rehearsal_refuses_a_directory_that_a_stranger_has_put_in_a_public_place(tmp_path, name):
    public, config = tmp_path / "public", tmp_path / "rivven.yaml"
    config.write_text(json.dumps(SETTINGS | {"data_dir": str(tmp_path / "data")}))
    (public / name).mkdir(parents=True)
    public.chmod(0o1777)
    os.chown(public / name, 4321, 4321)
    command = ["cluster", "restore", "--rehearse", "--config", str(config), "--data-dir", f"{public}/trial"]

    assert "belongs to another user" in run_command([*command, "--disk-copy"], Exit.DATA_DIRECTORY).err
    assert list(public.rglob("*")) == [public / name]
    (tmp_path / "data").mkdir()
    os.chown(tmp_path / "data", 4321, 4321)  # Now that user is the service's.
    run_command([*command, "--disk-copy"])


@pytest.mark.medium
def test_restore_refuses_a_data_directory_that_a_link_puts_into_the_folder(tmp_path):
    folder, config = tmp_path / "volume", tmp_path / "rivven.yaml"
    init(folder, "--same-disk")
    (tmp_path / "link").symlink_to(folder)
    storage = {"encryption": {"enabled": True}, "remote": {"folder": str(folder), "backup": True}}
    config.write_text(json.dumps(SETTINGS | {"data_dir": str(tmp_path / "link/data"), "storage": storage}))
    assert "must be apart" in run_command(["cluster", "restore", "--config", str(config)], Exit.STORAGE).err


class Store(FakeBucket):
    """It fails from the call `fails_at` on."""

    fails_at = None

    async def close(self):
        pass

    async def _call(self, name, effect):
        if self.fails_at is not None and self.calls.total() >= self.fails_at:
            raise NoVerdict("interrupted")
        return await super()._call(name, effect)


class Move:
    def __init__(self, monkeypatch, tmp_path, **keys):
        self.folder, self.bucket = Store(), Store()
        self.folder.objects |= OBJECTS
        monkeypatch.setattr(
            folder_import, "open_remote", lambda remote: self.folder if remote.folder else self.bucket
        )
        settings = SETTINGS | {
            "data_dir": str(tmp_path / "data"),
            "storage": {"remote": {"bucket": "logs", "region": "eu-west-1"}},
        }
        self.run = partial(folder_import.import_folder, tmp_path, validate(settings | keys, "f"))

    def refuses(self, why):
        before = dict(self.bucket.objects)
        with pytest.raises(StartFailed, match=why):
            self.run()
        assert self.copied() == before

    def copied(self):
        return {key: data for key, data in self.bucket.objects.items() if not key.startswith("probe/")}


@pytest.fixture
def new_move(monkeypatch, tmp_path):
    return partial(Move, monkeypatch, tmp_path)


@pytest.mark.medium
def test_interrupted_import_is_no_clusters_prefix_and_can_be_repeated(new_move):
    for step in count():
        move = new_move()
        move.bucket.fails_at = step
        with suppress(StartFailed):
            move.run()
            break
        assert not move.copied() or b"unfinished import" in move.copied()["owner"]
        move.bucket.fails_at = None
        assert move.run().objects == 3 and move.copied() == OBJECTS
    assert step > 10 and move.copied() == OBJECTS


def test_second_import_follows_a_folder_in_which_the_broker_has_gone_on(new_move):
    move = new_move()
    move.run()
    move.folder.objects |= {"fence": b"token 2", "a/0/head": b"after an erasure"}
    del move.folder.objects["a/0/piece"]
    move.run()
    assert move.copied() == {"owner": OWNER, "fence": b"token 2", "a/0/head": b"after an erasure"}


def test_import_brings_nothing_back_into_a_bucket_that_the_broker_has_used(new_move):
    move = new_move()
    move.run()
    erased = {"owner": OWNER, "fence": b"token 2"}
    move.bucket.objects = dict(erased)
    assert move.run().in_use and move.bucket.objects == erased
    move.folder.objects["fence"] = b"token 3"
    move.refuses("has used it")
    move = new_move()
    move.bucket.objects = dict(erased)
    move.refuses("has used it")


def test_import_refuses_a_prefix_that_is_not_empty_and_a_bucket_that_is_unfit(new_move):
    for objects, why in (
        ({"photo": b""}, "holds photo"),
        ({"owner": OWNER.replace(b"ours", b"theirs")}, "theirs"),
    ):
        move = new_move()
        move.bucket.objects |= objects
        move.refuses(why)
    move = new_move()
    move.bucket.ignores_conditions = True
    move.refuses("If-None-Match")
    move = new_move()
    move.bucket.region = "us-east-1"
    move.refuses("lies in us-east-1")
    new_move(cluster={"region": "eu-central-1"}).refuses("region eu-central-1")


def test_import_fails_if_the_bucket_returns_other_bytes(new_move):
    move = new_move()
    put = move.bucket.put

    async def spoil(key, body, **conditions):
        return await put(key, b"spoilt" if key == "a/0/piece" else body, **conditions)

    move.bucket.put = spoil
    with pytest.raises(StartFailed, match="a/0/piece"):
        move.run()
    assert move.bucket.objects["owner"] != OWNER


def test_failed_import_says_that_it_leaves_a_copy(new_move):
    move = new_move()
    move.bucket.fails_at = 0
    with pytest.raises(StartFailed) as untouched:
        move.run()
    assert "erasures" not in untouched.value.hint

    move.bucket.fails_at = None
    get = move.folder.get

    async def lose(key, *where):
        if key == "a/0/piece":
            raise NoVerdict("interrupted")
        return await get(key, *where)

    move.folder.get = lose
    with pytest.raises(StartFailed) as partly_copied:
        move.run()
    assert "erasures do not reach s3://logs/" in partly_copied.value.hint
