"""`x-dms` spreads a compose project over machines, and keeps together what has to be."""

import random

import pytest

from deployments.bids.rules.request import PRIVATE_NETWORK, RequestedEnsemble
from deployments.compose.translation import translate_compose
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import Ensemble
from deployments.ensemble.parse import parse_ensemble_document
from deployments.ensemble.parts import extract_ensemble_part
from deployments.ensemble.replica_expansion import list_spread_node_groups

SPREAD = "x-dms: {spread: true}\n"


def ensemble(text: str, **environ: str) -> Ensemble:
    done = translate_compose(text, project="shop", environ=environ)
    assert done.ensemble is not None, done.errors
    return done.ensemble


def nodes(text: str) -> dict[str, tuple[str, ...]]:
    return {name: node.allocations for name, node in ensemble(text).nodes.items()}


def test_a_spread_file_gives_each_service_a_node_and_asks_for_different_machines() -> None:
    made = ensemble(SPREAD + "services: {web: {image: a, depends_on: [db]}, db: {image: b}}")
    assert list_spread_node_groups(made) == [["web", "db"]]
    assert made.allocations["web"].wait_for == {"db": "started"}


@pytest.mark.parametrize(
    ("a", "b", "together"),
    [
        ("volumes: ['data:/a']", "volumes: ['data:/b:ro']", True),
        ("volumes: ['data:/a']", "volumes: ['other:/a']", False),
        ("volumes: ['data:/a']", "volumes_from: [a]", True),
        ("volumes: ['./out:/a']", "volumes: ['./out/sub:/b:ro']", True),
        ("volumes: ['./out/sub:/a']", "volumes: ['./out:/b:ro']", True),
        ("volumes: ['./out/one:/a']", "volumes: ['./out/two:/b']", False),
        ("volumes: ['./conf:/a:ro']", "volumes: ['./conf:/b:ro']", False),
        ("volumes: ['/srv/x:/a']", "volumes: ['/srv/x:/b:ro']", True),
        ("container_name: vpn", "network_mode: 'container:vpn'", True),
        ("init: true", "network_mode: 'service:a'", True),
        ("init: true", "links: [a]", False),
        ("init: true", "links: ['a:mysql']", True),
    ],
)
def test_only_services_sharing_data_or_an_address_stay_on_one_node(a: str, b: str, together: bool) -> None:
    found = nodes(SPREAD + f"services:\n  a: {{image: x, {a}}}\n  b: {{image: x, {b}}}\n")
    assert found == ({"a": ("a", "b")} if together else {"a": ("a",), "b": ("b",)})


def test_service_joins_the_pinned_service_whose_volume_it_shares() -> None:
    made = ensemble(
        SPREAD
        + """
services:
  backup: {image: a, volumes: ["data:/a:ro"]}
  db: {image: b, volumes: ["data:/b"], x-dms: {node: store, peer: "${DB}"}}
  store: {image: c, x-dms: {location: {accept: [{continent: EU, country: DE}]}}}
""",
        DB="12D3KooWdb",
    )
    store, other = made.nodes.values()
    assert (store.name, store.allocations, store.peer) == ("store", ("backup", "db"), "12D3KooWdb")
    assert (other.allocations, other.location and other.location.accept[0].country) == (("store",), "DE")


def test_pinned_service_gets_its_own_node_in_an_unspread_project() -> None:
    text = "services: {web: {image: a}, proxy: {image: a}, db: {image: b, x-dms: {peer: 12D3KooWdb}}}"
    assert nodes(text) == {"node1": ("web", "proxy"), "db": ("db",)}


def test_different_pins_for_services_that_share_a_volume_are_refused() -> None:
    one = "{image: x, volumes: ['data:/a'], x-dms: {peer: %s}}"
    (error,) = translate_compose(SPREAD + f"services:\n  a: {one % 'p1'}\n  b: {one % 'p2'}\n").errors
    assert (error.line, error.path) == (4, "services.b.x-dms.peer")


def test_aliased_link_to_another_node_is_refused() -> None:
    text = "services: {web: {image: a, links: ['db:mysql']}, db: {image: b, x-dms: {node: far}}}"
    (error,) = translate_compose(text).errors
    assert error.path == "services.web.links"


@pytest.mark.parametrize(("own", "said"), [("{sprad: true}", "not a field"), ("{node: a}", "only a service")])
def test_invalid_top_level_x_dms_field_is_refused(own: str, said: str) -> None:
    (error,) = translate_compose(f"services: {{a: {{image: x}}}}\nx-dms: {own}\n").errors
    assert (error.line, said in error.message) == (2, True)


def test_networks_keep_their_members_on_all_nodes() -> None:
    text = """
services:
  app: {image: a, networks: [default, back]}
  db: {image: b, networks: [back]}
networks: {back: {internal: true}}
"""
    assert ensemble(SPREAD + text).allocations == ensemble(text).allocations


def test_a_provider_gets_a_valid_part_and_earlier_releases_decline() -> None:
    text = "services: {web: {image: a, %s}, db: {image: b, x-dms: {node: far}}}"
    made = ensemble(text % "depends_on: [db]")
    part = parse_ensemble_document(
        serialize_ensemble(extract_ensemble_part(made, ["node1"]))
    ).require_ensemble()
    assert part.allocations["web"].depends_on == ()
    assert all(PRIVATE_NETWORK in node.features for node in RequestedEnsemble.from_ensemble(made).nodes)
    assert (
        PRIVATE_NETWORK not in RequestedEnsemble.from_ensemble(ensemble(text % "user: app")).nodes[0].features
    )


@pytest.mark.parametrize("seed", range(20))
def test_any_spread_project_keeps_each_volume_on_one_node_in_any_order(seed: int) -> None:
    chance = random.Random(seed)
    sources = ["one", "two", "three", "./a", "./a/b", "./a/c", "./d"]
    lines = []
    for number in range(6):
        chosen = enumerate(chance.sample(sources, chance.randrange(3)))
        mounts = [f"{source}:/m{at}{chance.choice(['', ':ro'])}" for at, source in chosen]
        lines.append(f"  s{number}: {{image: x, volumes: {mounts}}}\n")
    found = [nodes(SPREAD + "services:\n" + "".join(order)) for order in (lines, lines[::-1])]
    assert [{name: set(held) for name, held in one.items()} for one in found[1:]] == [
        {name: set(held) for name, held in found[0].items()}
    ]


def test_project_can_set_egress_none() -> None:
    assert ensemble("x-dms: {egress: none}\nservices: {web: {image: a}}").egress == "none"
    assert not ensemble("services: {web: {image: a}}").egress


@pytest.mark.parametrize(
    ("text", "path"),
    [
        ("x-dms: {egress: false}\nservices: {web: {image: a}}", "x-dms.egress"),
        ("services: {web: {image: a, x-dms: {egress: none}}}", "services.web.x-dms.egress"),
    ],
)
def test_misplaced_or_invalid_egress_setting_is_refused_rather_than_ignored(text: str, path: str) -> None:
    assert [error.path for error in translate_compose(text, project="shop", environ={}).errors] == [path]
