"""`python -m bench.compose FOLDER [--deploy] [--only NAME]`."""

import argparse
import json
import tempfile
from pathlib import Path

import docker

from bench.compose import base, images, names, trial


def main() -> int:
    """Build the images; with --deploy, try each file. Return 1 if one is not up."""
    parser = argparse.ArgumentParser(prog="bench.compose", description=__doc__)
    parser.add_argument("folder", type=Path, help="Folder with compose files, at any depth.")
    parser.add_argument("--deploy", action="store_true", help="Deploy each file on the site of DMS_HOME.")
    parser.add_argument(
        "--only", action="append", default=[], help="Only the files in a folder of this name."
    )
    parser.add_argument("--keep", action="store_true", help="Leave the deployments running.")
    parser.add_argument("--remove", action="store_true", help="Remove the images that were built here.")
    arguments = parser.parse_args()
    client = docker.from_env(timeout=600)
    if arguments.remove:
        for made in client.images.list(filters={"label": "dms.bench=compose"}):
            client.images.remove(str(made.id), force=True)
        return 0
    outcomes = []
    with (
        tempfile.TemporaryDirectory(prefix="dms-compose-") as folder,
        trial.completed(arguments.folder, Path(folder)) as copies,
    ):
        chosen = [copy for copy in copies if not arguments.only or copy.parent.name in arguments.only]
        wanted: dict[str, set[int]] = {}
        for file in chosen:
            for image, ports in names.images(file).items():
                wanted.setdefault(image, set()).update(ports)
        bottom = base.build()
        for image, ports in wanted.items():
            print(f"{image}: {images.build(client, bottom, image, ports)}", flush=True)
        if not arguments.deploy:
            return 0
        trial.environment(Path(folder))
        for file in chosen:
            outcomes.append(trial.tried(file, keep=arguments.keep))
            print(json.dumps(outcomes[-1].document(), ensure_ascii=False), flush=True)
    print(
        f"{sum(outcome.up for outcome in outcomes)} of {len(outcomes)} files are up and answer on their ports"
    )
    return 0 if all(outcome.up for outcome in outcomes) else 1


if __name__ == "__main__":
    raise SystemExit(main())
