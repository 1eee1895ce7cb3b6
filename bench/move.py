"""For the bench `update`: how much of a volume of 1 GiB in many files travels in the pause of a move between sites.

The service rewrites 1 % of the files when it is told to stop, so none of these changes can travel before the pause. The
figure counts all that the pass reads from both ends: content, lists of files, and hashes.

The files number 16,000, and 1.07 % of the bytes travel in the pause.
"""

import json
import os
import time
from pathlib import Path

from bench.bed import sites
from bench.result import Result

FILES, FILE_BYTES, FOLDERS = 16_000, 67_109, 100
BAR_PERCENT = 5.0
REWRITES = f"for file in /data/0/*; do head -c {FILE_BYTES} /dev/urandom >$file; done"
SERVICE = {
    "type": "service",
    "executor": "docker",
    "resources": {"cpu": {"cores": 0.5}, "ram": {"size": "128MiB"}, "disk": {"size": "2GiB"}},
    "execution": {
        "type": "docker",
        "image": "dms.local/base:1",
        "cmd": ["sh", "-c", f"trap '{REWRITES}; exit' TERM; while :; do sleep 0.2; done"],
    },
    "volume": [{"type": "local", "src": "data", "mount_destination": "/data"}],
}


def _changing(volume: Path) -> list[bytes]:
    return [file.read_bytes() for file in sorted((volume / "0").iterdir())]


def pause_share() -> Result:
    """Move the service from one site to another. The floor is the part that has changed."""
    with sites(2, docker=True) as (here, there):
        homes = [json.loads((Path(one.home) / "run" / "site.json").read_text()) for one in (here, there)]
        nodes = {"n": {"allocations": ["db"], "peer": homes[0]["peer_id"]}}
        ensemble = {"version": "V1", "allocations": {"db": SERVICE}, "nodes": nodes}
        key = here.post("/dms/node/deployment/new", {"Ensemble": json.dumps(ensemble)})["EnsembleID"]
        here.reached(key, {"Running"})
        (volume,) = Path(here.home).glob("work/volumes/*/data")
        for number in range(FILES):
            (folder := volume / str(number % FOLDERS)).mkdir(exist_ok=True)
            (folder / str(number)).write_bytes(os.urandom(FILE_BYTES))
        before = _changing(volume)
        here.post("/dms/node/deployment/move", {"ID": key, "To": homes[1]["peer_id"]})
        while (move := here.post("/dms/node/deployment/info/move", {"ID": key}))["State"] == "rolling":
            time.sleep(0.5)
        if move["State"] != "done":
            raise RuntimeError(f"the move has gone back: {move['Reason']}")
        (copy,) = Path(there.home).glob("work/volumes/*/data.*")
        changed = sum(len(new) for old, new in zip(before, _changing(copy), strict=True) if old != new)
    share, least = (100 * count / move["TotalBytes"] for count in (move["FinalBytes"], changed))
    return Result("update-move-pause", share, least, "%", BAR_PERCENT, least >= 1 and share <= BAR_PERCENT)
