"""What an API token lets through: never more than chosen, never more than the token it was made with."""

from datetime import UTC, datetime, timedelta

from hypothesis import given
from hypothesis import strategies as st

from capabilities.token.rules.api_scope import DEPLOYMENT_SCOPED_PATHS, ApiTokenScope
from node.actors.registry import REGISTRY

PATH = st.lists(st.sampled_from(["dms", "node", "deployment", "list", "a"]), min_size=1, max_size=4).map(
    lambda parts: "/" + "/".join(parts)
)
PATHS = st.lists(PATH, max_size=4).map(tuple)
MOMENT = st.none() | st.integers(0, 100).map(lambda n: datetime(2026, 1, 1, tzinfo=UTC) + timedelta(days=n))
SCOPE = st.builds(ApiTokenScope, PATHS, st.sampled_from(["", "one", "two"]), MOMENT)


@given(SCOPE, SCOPE, PATH)
def test_derived_api_token_cannot_exceed_its_parent_scope(first, second, path):
    if not first.describe_excess(second.capabilities, second.deployment, second.until):
        assert not (first.describe_denial(path) and not second.describe_denial(path))
        assert first.until is None or (second.until is not None and second.until <= first.until)
        assert not first.deployment or first.deployment == second.deployment


def test_deployment_scope_denies_creation_and_node_behaviors():
    scope = ApiTokenScope(deployment="d" * 64)
    assert not scope.is_unrestricted
    for path in ("/dms/node/deployment/new", "/dms/node/drain", "/dms/user/add", "/dms/token/new", "/dms/me"):
        assert "is only for the deployment" in scope.describe_denial(path)
    assert scope.describe_denial("/dms/node/deployment/logs") == ""
    assert "covers only" in ApiTokenScope(("/dms/node/deployment/list",)).describe_denial(
        "/dms/node/deployment/listing"
    )
    assert ApiTokenScope().is_unrestricted
    assert ApiTokenScope(("/",)).is_unrestricted


def test_every_deployment_scoped_path_has_a_behavior():
    paths = [entry.path for entry in REGISTRY]
    for listed in DEPLOYMENT_SCOPED_PATHS:
        assert any(path == listed or path.startswith(listed + "/") for path in paths), listed
