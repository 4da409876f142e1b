"""Let releases publish their rounds, and save each directory together with a backup of it."""

import sys
from pathlib import Path

from tests.compat import sequences
from tests.compat.processes import FIXTURES, RELEASES, extract_release
from tests.compat.recorded import WRITTEN_AT_S, pack_data

for name, releases in sequences.HISTORIES.items():
    if releases[-1] != RELEASES[-1] and (FIXTURES / releases[-1] / f"sequences-{name}.tar.xz").exists():
        continue
    folder = Path(sys.argv[1]) / name
    for turn, release in enumerate(releases):
        (folder / release).mkdir(parents=True)
        version, is_first = extract_release(folder / release, release), release == RELEASES[0]
        with sequences.start(version, folder, WRITTEN_AT_S + turn * sequences.ROUND_S, not is_first) as broker:
            sequences.publish(broker, turn)
            if release == releases[-1] and not is_first:
                version.run("plait", "backup", folder / "backup", "--server", broker.address)
            broker.stop()
    pack_data(folder, releases[-1], f"sequences-{name}")
