"""A web application and its PostgreSQL run from one compose file on two sites, one behind NAT, whatever breaks.

The tests share one deployment and run in order. The last one ends it.
"""

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from pathlib import Path

import docker
import httpx
import pytest
import yaml

from tests.support import shop_images
from tests.support.leftovers import list_leftovers, list_routers, read_private_keys
from tests.support.multisite.deployments import get_peer_id, get_placement, get_status
from tests.support.require import require
from tests.support.rotation import rotate
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed
from workers.executors.base import LABEL

pytestmark = pytest.mark.timeout(900)
PORT = 20080
WAIT_S = 240
SERVES = ["python3", "-m", "uvicorn", "service:app", "--interface", "wsgi", "--host", "0.0.0.0"]
CHECK = {"interval": "30s", "timeout": "10s", "start_period": "2m", "start_interval": "1s"}
NUMBERS = count()
KILLS = [("site1", "--engine"), ("site1", "--machine"), ("site2", "--machine"), ("site2", "--engine")]


@dataclass
class Shop:
    """The deployment. The application is on the first site, and the database begins on the second."""

    bed: Bed
    folder: Path
    key: str = ""
    version: str = ""
    # The orders that the application has confirmed.
    confirmed: set[int] = field(default_factory=set)
    keys: set[str] = field(default_factory=set)

    @property
    def home(self) -> BedSite:
        return self.bed.sites[0]

    def apply(self, version: str) -> None:
        usual = {"mem_limit": "256m", "restart": "always"}
        db = {
            "image": shop_images.DATABASE,
            "command": ["sh", "-c", shop_images.POSTGRES],
            "volumes": ["data:/var/lib/postgresql/data"],
            "healthcheck": {"test": ["CMD", "pg_isready", "-h", "127.0.0.1"], **CHECK},
            "x-dms": {"node": "back", "peer": get_peer_id(self.bed.sites[1])},
        }
        web = {
            "image": shop_images.BASE,
            "command": SERVES,
            "environment": {"PYTHONPATH": "/opt/lib", "VERSION": version, "PGCONNECT_TIMEOUT": "5"},
            "ports": [f"{PORT}:8000"],
            "depends_on": {"db": {"condition": "service_healthy"}},
            "healthcheck": {"test": ["CMD", "wget", "-qO-", "http://127.0.0.1:8000/health"], **CHECK},
            "x-dms": {"node": "front", "peer": get_peer_id(self.home)},
        }
        tree = {"name": "shop", "services": {"db": db | usual, "web": web | usual}, "volumes": {"data": {}}}
        (file := self.folder / "compose.yaml").write_text(yaml.safe_dump(tree))
        self.version = version
        self.home.cli("apply", "-f", str(file), "--wait", "--timeout", "120", timeout_s=WAIT_S)
        self.key = self.home.json("show", "shop")["id"]

    def ask(self, method: str, path: str) -> httpx.Response | None:
        try:
            answer = httpx.request(method, f"http://{self.home.address}:{PORT}{path}", trust_env=False)
        except httpx.HTTPError:
            return None
        return answer if answer.is_success else None

    def takes_an_order(self) -> bool:
        answer = self.ask("POST", f"/orders/{(number := next(NUMBERS))}")
        if answer is not None:
            self.confirmed.add(number)
        return answer is not None and answer.text == self.version

    def works(self) -> None:
        """Wait until it takes an order, and check that it has all earlier ones."""
        try:
            wait_for(self.takes_an_order, what="an order", timeout_s=WAIT_S, every_s=0.5)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.timeline()}") from None
        listed = wait_for(lambda: self.ask("GET", "/orders"), what="the list of orders")
        assert listed is not None
        assert set(listed.json()) >= self.confirmed
        wait_for(lambda: get_status(self.home, self.key) == "Running", what="Running", timeout_s=WAIT_S)
        self.keys |= {key for site in self.bed.sites for key in read_private_keys(site)}

    def timeline(self) -> str:
        return self.home.cli("get", "events", self.key, "-o", "wide").stdout


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    for program in ("nft", "wg", "wireguard_go", "dnsmasq"):
        require(program)
    with create_testbed("--nodes", "3", "--lans", "--nat", "site2", "--nat", "site3") as bed:
        for site in bed.sites:
            with closing(docker.DockerClient(site.docker, timeout=WAIT_S)) as engine:
                shop_images.build_shop_images(engine)
            site.cli("machines", "allow", "images")
        yield Shop(bed, tmp_path_factory.mktemp("shop"))


def test_the_application_finds_its_database_behind_nat_by_name(shop: Shop) -> None:
    first, second, _ = shop.bed.sites
    shop.apply("1")
    assert get_placement(first, shop.key) == {"front": get_peer_id(first), "back": get_peer_id(second)}
    shop.works()
    assert [len(list_routers(site)) for site in shop.bed.sites] == [1, 1, 0]


@pytest.mark.parametrize(("name", "what"), rotate(KILLS, 1, others=pytest.mark.soak))
def test_application_recovers_after_an_engine_or_machine_was_killed(shop: Shop, name: str, what: str) -> None:
    shop.bed.cli("kill", name, what)
    shop.bed.cli("start", name)
    shop.works()


@pytest.mark.parametrize("number", rotate([1, 0], 1, others=pytest.mark.soak))
def test_application_recovers_after_an_address_change(shop: Shop, number: int) -> None:
    shop.bed.readdress(shop.bed.sites[number])
    shop.works()


def test_the_application_follows_its_database_to_another_site(shop: Shop) -> None:
    first, second, third = shop.bed.sites
    first.cli("move", "--yes", shop.key, "--only", "back", "--to", third.did, "--wait", timeout_s=2 * WAIT_S)
    assert get_placement(first, shop.key)["back"] == get_peer_id(third)
    shop.works()
    wait_for(
        lambda: not list_routers(second), what="the end of the router that is not needed", timeout_s=WAIT_S
    )


def test_no_container_network_rule_or_key_remains_after_the_end(shop: Shop) -> None:
    assert shop.keys
    # The control: the search sees each kind while the deployment runs.
    assert {"containers", "networks", "rules", "ports"} <= set(list_leftovers(shop.home, shop.keys))
    (planted := shop.home.home / "planted").write_text(min(shop.keys))
    assert str(planted) in list_leftovers(shop.home, shop.keys)["keys"]
    planted.unlink()

    shop.home.cli("rm", shop.key, "--force", timeout_s=WAIT_S)
    for site in shop.bed.sites:
        wait_for(partial(runs_nothing, site, shop.key), what=f"the end on {site.name}", timeout_s=WAIT_S)
    for site in shop.bed.sites:
        site.cli("down")
    assert [list_leftovers(site, shop.keys) for site in shop.bed.sites] == [{}, {}, {}]


def runs_nothing(site: BedSite, key: str) -> bool:
    with closing(docker.APIClient(site.docker)) as engine:
        return not list_routers(site) and not engine.containers(
            all=True, filters={"label": f"{LABEL}.deployment={key}"}
        )
