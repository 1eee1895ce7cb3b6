"""One relative folder of a compose file is one folder, and its volume keeps its name whatever else is mounted."""

import json
import os
import random
import threading
from pathlib import Path, PurePosixPath
from typing import Any

import pytest

from deployments.bids.rules.request import MOUNT_OPTIONS, _iter_features
from deployments.compose.notes import Translation
from deployments.compose.translation import translate_compose
from deployments.ensemble.model import Ensemble
from dmsweb.client.uploads.compose import translate_compose_files
from dmsweb.client.uploads.uploads import Uploads
from tests.support.deployments.compose_project import COMPOSE, Project
from tests.support.require import require
from workers.volumes.folders import get_seed_path, lock_new_volumes, prepare_volume_mounts


def translated(folder: Path, **services: Any) -> Translation:
    """Translate services, each given as its `volumes` or as its members."""
    whole = {
        name: {"image": "app"} | (one if isinstance(one, dict) else {"volumes": one})
        for name, one in services.items()
    }
    file = folder / "compose.yaml"
    file.write_text(json.dumps({"name": "p", "services": whole, "configs": {"c": {"content": "text"}}}))
    return translate_compose_files([str(file)], folder, uploads=Uploads())


def mounted(done: Translation, name: str) -> dict[str, str]:
    assert done.ensemble, done.errors
    return {
        one.mount_destination: f"{one.src}/{one.subpath}".rstrip("/") + ":ro" * one.read_only
        for one in done.ensemble.allocations[name].volumes
    }


def needs_new_site(ensemble: Ensemble | None) -> bool:
    assert ensemble
    return MOUNT_OPTIONS in _iter_features(ensemble.nodes["node1"], ensemble.allocations.values())


@pytest.mark.parametrize("seed", range(20))
def test_all_services_find_a_written_path_in_the_same_volume(tmp_path: Path, seed: int) -> None:
    dice = random.Random(seed)  # noqa: S311
    folders = [PurePosixPath(*dice.choices(["a", "a-", "a0"], k=dice.randint(0, 3))) for _ in range(6)]
    for folder in dice.sample(folders, 3):
        (tmp_path / folder).mkdir(parents=True, exist_ok=True)
    modes = [dice.choice(["ro", "rw"]) for _ in folders]
    done = translated(tmp_path, **{f"s{n}": [f"./{one}:/m:{modes[n]}"] for n, one in enumerate(folders)})

    def found(number: int, path: PurePosixPath) -> PurePosixPath:
        place, volumes = "/m" / path.relative_to(folders[number]), mounted(done, f"s{number}")
        above = next(up for up in (place, *place.parents) if str(up) in volumes)
        assert volumes[str(above)].endswith(":ro") == (modes[number] == "ro")
        return volumes[str(above)].removesuffix(":ro") / place.relative_to(above)

    for path in folders:
        seeing = [number for number, one in enumerate(folders) if path.is_relative_to(one)]
        if "rw" in (modes[number] for number in seeing):
            assert len({found(number, path) for number in seeing}) == 1


def test_volume_names_do_not_depend_on_readers_or_parent_folders(tmp_path: Path) -> None:
    for name in ("db/data", "cache/data"):
        (tmp_path / name).mkdir(parents=True)
    done = translated(
        tmp_path,
        reader=["./cache/data:/r:ro"],
        db=["./db/data:/d"],
        cache=["./cache/data:/c"],
        all=["./db:/all"],
    )
    assert mounted(done, "db") == {"/d": "p_data"}
    assert mounted(done, "cache") == {"/c": "p_cache_data"}
    assert mounted(done, "reader") == {"/r": "p_cache_data:ro"}
    assert mounted(done, "all") == {"/all": "p_db", "/all/data": "p_data"}


def test_service_mount_hides_a_written_folder_nested_in_another_mount(tmp_path: Path) -> None:
    done = translated(tmp_path, web=["./app:/app", "/app/modules"], tool=["./app/modules/cache:/c"])
    assert mounted(done, "web") == {"/app": "p_app"}


def test_reader_on_another_machine_gets_a_copy_and_a_warning(tmp_path: Path) -> None:
    (tmp_path / "out").mkdir()
    done = translated(
        tmp_path, writer=["./out:/o"], reader={"volumes": ["./out:/o:ro"], "x-dms": {"node": "far"}}
    )
    assert mounted(done, "reader") == {}
    assert any("other machines write to ./out" in one.message for one in done.not_carried)


@pytest.mark.parametrize(
    ("service", "needed"),
    [
        (["./there:/a:ro", "./missing:/b", "data:/c"], False),
        ({"configs": [{"source": "c", "mode": "0400", "uid": "0"}]}, False),
        ({"configs": [{"source": "c", "gid": "7"}]}, True),
        (["./there:/a", "./there:/b:ro"], True),
        (["data:/a:nocopy"], True),
        ([{"source": "data", "target": "/a", "volume": {"subpath": "./x/"}}], True),
    ],
)
def test_only_special_mounts_need_the_feature_mount_options(
    tmp_path: Path, service: Any, needed: bool
) -> None:
    (tmp_path / "there").mkdir()
    ensemble = translated(tmp_path, web=service).ensemble
    assert needs_new_site(ensemble) == needed


@pytest.mark.parametrize(
    ("member", "said"),
    [
        (
            "volumes: [{source: v, target: /a, volume: {subpath: ../x}}]",
            "'../x' is no path inside the volume",
        ),
        ("volumes: [{source: v, target: /a, volume: {subpath: /x}}]", "'/x' is no path inside the volume"),
        ("configs: [{source: c, uid: www}]", "'www' is no uid"),
        ("configs: [{source: c, mode: rw}]", "'rw' is no mode"),
    ],
)
def test_a_wrong_subpath_owner_or_mode_is_an_error(member: str, said: str) -> None:
    done = translate_compose(
        f"services: {{web: {{image: app, {member}}}}}\nconfigs: {{c: {{content: text}}}}"
    )
    assert [error.message for error in done.errors] == [said]


def test_adding_a_reader_keeps_the_writer_and_its_volume(project: Project) -> None:
    project.write(compose_yaml=COMPOSE.replace("worker:1\n", 'worker:1\n    volumes: ["./config:/c:ro"]\n'))
    assert project.replaced() == {"worker"}
    assert project.apply()
    project.settle()
    assert {one.src for name in ("web", "worker") for one in project.serving(name).parsed_spec.volumes} == {
        "shop_config"
    }


def test_changed_owner_of_a_mounted_file_replaces_the_service(project: Project) -> None:
    require("root")
    os.chown(project.folder / "db.conf", 70, 70)
    assert project.replaced() == {"db"}


def test_only_the_first_of_two_services_fills_a_new_shared_volume(tmp_path: Path) -> None:
    asked = prepare_volume_mounts(
        [{"src": "data", "mount_destination": "/d"}], home=tmp_path, owner_did="a", allowances=()
    )
    waits, second = threading.Event(), []

    def start() -> None:
        with lock_new_volumes(asked, waits.set) as new:
            second.append(new)

    with lock_new_volumes(asked) as new:
        (other := threading.Thread(target=start)).start()
        assert new == {asked[0].source} and waits.wait(10)
        get_seed_path(asked[0].source).parent.mkdir(parents=True)
        get_seed_path(asked[0].source).touch()  # as an empty bundle leaves it
    other.join(10)
    assert second == [set()]
