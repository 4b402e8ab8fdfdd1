"""The kinds of disks that users have."""

import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from queue_parts.systems import ROOT, run

NAMES = ["plain", "journal", "1ms", "3ms"]


class Disk(NamedTuple):
    folder: Path
    # The words before the command of a server on it.
    prefix: list[str]


@contextlib.contextmanager
def disk(name: str) -> Iterator[Disk]:
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench.")))
        prefix = []
        if name == "journal":
            image, folder = folder / "image", folder / "mounted"
            folder.mkdir()
            # With holes, each sync would also change the file system around it.
            run("dd", "if=/dev/zero", f"of={image}", "bs=1M", "count=6144", "conv=fsync")
            run("mkfs.ext4", "-E", "nodiscard,assume_storage_prezeroed=1", image)
            run("mount", "-o", "loop", image, folder)
            stack.callback(run, "umount", folder)
        elif name != "plain":
            library = folder / "slow_sync.so"
            run("cc", "-shared", "-fPIC", "-o", library, ROOT / "tests/preload/slow_sync.c")
            prefix = ["env", f"LD_PRELOAD={library}", f"SYNC_US={name.removesuffix('ms')}000"]
        yield Disk(folder, prefix)
