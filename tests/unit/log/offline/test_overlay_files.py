"""A dry run's view of a directory behaves like the directory, and leaves it alone."""

import shutil
from random import Random

import pytest

from rivven.log.files import OsFiles
from rivven.log.offline.overlay_files import DryRun
from tests.shipped.on_disk import contents

NAMES = ("a", "b", "c", "folder/a")
BYTES_MAX = 10_000
"""It spans several pages."""


def change(files, root, random):
    path, other = (f"{root}/{random.choice(NAMES)}" for _ in range(2))
    position = random.randrange(BYTES_MAX)
    match random.choice(("write", "write", "truncate", "rename", "remove")):
        case "write":
            file = files.open(path, random.choice(("write", "create", "new")))
            file.write([random.randbytes(random.randint(1, BYTES_MAX))], position)
        case "truncate":
            files.open(path, "write").truncate(position)
        case "rename":
            files.rename(path, other)
        case "remove":
            files.remove(path)


def outcome(files, root, seed):
    """Makes one random change. Returns its error, and all that can be seen afterwards."""
    refusal = None
    try:
        change(files, root, Random(seed))
    except OSError as error:
        refusal = error.errno
    paths = {name: f"{root}/{name}" for name in NAMES if files.exists(f"{root}/{name}")}
    return {
        "refusal": refusal,
        "names": [sorted(files.list(folder)) for folder in (root, f"{root}/folder")],
        "sizes": {name: files.size(path) for name, path in paths.items()},
        "bytes": {name: files.open(path, "read").read(3 * BYTES_MAX, 1) for name, path in paths.items()},
    }


@pytest.mark.parametrize("seed", range(10))
def test_dry_run_file_overlay_behaves_like_real_files_and_changes_nothing_on_disk(tmp_path, seed):
    viewed, real, random = tmp_path / "viewed", tmp_path / "real", Random(seed)
    viewed.mkdir()
    for name in ("a", "b"):
        (viewed / name).write_bytes(random.randbytes(BYTES_MAX))
    shutil.copytree(viewed, real)
    before, view = dict(contents(viewed)), DryRun().view(OsFiles())

    view.make_directory(f"{viewed}/folder")
    (real / "folder").mkdir()
    for _ in range(30):
        step = random.random()
        assert outcome(view, str(viewed), step) == outcome(OsFiles(), str(real), step)
    assert dict(contents(viewed)) == before
    assert not (viewed / "folder").exists()
