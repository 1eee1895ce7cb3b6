"""Each folder of a compose file is a volume of its own, and finds the data that it had."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.compose.storage.mounts import derive_unique_volume_name
from deployments.compose.translation import translate_compose
from deployments.engine.advance import deployment_advance
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.names import VOLUME
from deployments.models import Allocation, Deployment
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from deployments.volumes.descriptions import describe_volumes
from deployments.worker_interfaces import WORKER_INTERFACES
from node.models import Node
from tests.support.deployments import factories

pytestmark = pytest.mark.ci

DB = 'db: {image: postgres, volumes: ["./postgres/data:/db"]}'
CACHE = 'cache: {image: redis, volumes: ["./redis/data:/data"]}'
SHOPS = ("商店", "书店")


def sources(text: str, project: str = "shop") -> dict[str, str]:
    ensemble = translate_compose(text, project=project).ensemble
    assert ensemble is not None
    return {
        f"{name}:{volume.mount_destination}": volume.src
        for name, spec in ensemble.allocations.items()
        for volume in spec.volumes
    }


def mounted(node: Node, owner: Identity, *services: str, project: str = "shop") -> dict[str, str]:
    """Deploy a compose file of these services; return the volume of each."""
    text = translate_compose("services:\n" + "".join(f"  {one}\n" for one in services), project=project).text
    assert text is not None
    row: Deployment = factories.submit_ensemble(node, owner, text)  # type: ignore[arg-type]
    deployment_advance(row.pk)
    request_deployment_stop(row, StopRequested("alice"))
    return dict(row.allocations.values_list("name", "spec__volume__0__src"))


def as_released(owner: Identity, **names: str) -> None:
    """Make the rows say what release 0.1 wrote: one name, and no other that it may have had."""
    for name, src in names.items():
        for row in Allocation.objects.filter(owner=owner, name=name):
            row.spec["volume"] = [
                {"type": "local", "src": src, "mount_destination": row.spec["volume"][0]["mount_destination"]}
            ]
            row.save(update_fields=["spec"])


def test_folders_with_the_same_last_name_are_two_volumes() -> None:
    found = sources(f"services:\n  {DB}\n  {CACHE}")
    assert len(set(found.values())) == 2
    # One alone has the name that release 0.1 gave it.
    assert sources(f"services:\n  {DB}") == {"db:/db": "shop_data"}


def test_projects_and_folders_with_non_ascii_names_get_distinct_volumes() -> None:
    text = 'services: {db: {image: m, volumes: ["./data:/a", "named:/b", "./数据:/c", "./缓存:/d"]}}'
    found = [*sources(text, SHOPS[0]).values(), *sources(text, SHOPS[1]).values()]
    assert len(set(found)) == 8
    assert sources('services: {db: {image: m, volumes: ["./data:/a", "./data/:/b"]}}', "shop") == {
        "db:/a": "shop_data",
        "db:/b": "shop_data",
    }


@given(st.lists(st.text(st.characters(exclude_characters="/:$\x00"), min_size=1), min_size=2, unique=True))
def test_different_paths_never_get_the_same_volume_name(texts: list[str]) -> None:
    names = [derive_unique_volume_name(text) for text in texts]
    assert len(set(names)) == len(names) and all(VOLUME.fullmatch(name) for name in names)


@pytest.mark.django_db
def test_adding_a_service_keeps_the_volume_names_of_the_others() -> None:
    node, owner = factories.make_node(cpu_centicores=1600), factories.make_owner()
    assert mounted(node, owner, DB) == {"db": "shop_data"}
    as_released(owner, db="shop_data")
    # Before or behind it in the file.
    for services in ((CACHE, DB), (DB, CACHE)):
        assert mounted(node, owner, *services) == {"db": "shop_data", "cache": "shop_redis_data"}


@pytest.mark.django_db
def test_volume_from_release_0_1_is_found_only_by_its_own_project() -> None:
    node, owner = factories.make_node(cpu_centicores=1600), factories.make_owner()
    mounted(node, owner, DB, project=SHOPS[0])
    as_released(owner, db="data")
    for _ in range(2):
        assert mounted(node, owner, DB, project=SHOPS[0]) == {"db": "data"}
    assert mounted(node, owner, DB, project=SHOPS[1])["db"].startswith("project-")


@pytest.mark.django_db
def test_the_deployer_is_told_which_volumes_are_new(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(WORKER_INTERFACES, "volumes", lambda did: ["shop_rows", "other"])
    owner = factories.make_owner()
    ensemble = translate_compose(
        json.dumps({"services": {"a": {"image": "a", "volumes": ["rows:/a", "rwos:/b", "new:/c"]}}}),
        project="shop",
    ).ensemble
    assert ensemble is not None
    told = {one.name: one.sentence for one in describe_volumes(owner, ensemble)}
    assert told == {
        "shop_rows": "volume shop_rows exists already",
        "shop_rwos": "volume shop_rwos is new",
        "shop_new": "volume shop_new is new",
    }
    monkeypatch.setattr(WORKER_INTERFACES, "volumes", lambda did: ["shop_rows"])
    alone = translate_compose('services: {a: {image: a, volumes: ["rwos:/b"]}}', project="shop").ensemble
    assert alone is not None
    assert describe_volumes(owner, alone)[0].similar == "shop_rows"


@pytest.mark.django_db
def test_a_database_is_not_started_twice_on_one_volume() -> None:
    node, owner = factories.make_node(cpu_centicores=1600), factories.make_owner()
    text = 'services: {{db: {{image: postgres, volumes: ["rows:/data{}"]}}}}'

    def submit(name: str, mode: str = "", by: Identity = owner) -> Deployment:
        ensemble = translate_compose(text.format(mode), project="shop").ensemble
        assert ensemble is not None
        return factories.submit_ensemble(node, by, serialize_ensemble(ensemble), name=name)

    first = submit("shop")
    with pytest.raises(Refusal, match="its db writes to the same volume shop_rows") as fault:
        submit("shop")
    assert "deploy --replace" in fault.value.hint
    submit("shop", ":ro")
    submit("another")
    submit("shop", by=factories.make_owner("bob"))
    request_deployment_stop(first, StopRequested("alice"))
    submit("shop")
