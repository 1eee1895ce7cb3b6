"""Each thing that a site lacks is a system check with the command that mends it, and the pages say what they can."""

import httpx
import pytest
from django.core.checks import registry
from django.utils import timezone

from capabilities import selectors
from capabilities.key import custody
from dmsweb.setup import checks
from dmsweb.setup.prepare import prepare
from dmsweb.setup.web import WebProcess
from node.models import Node
from tests.launcher.django_runner import Runner

pytestmark = pytest.mark.ci

with_tables = pytest.mark.django_db(databases=["default", "nonces"], transaction=True)


def hints(messages):
    return {message.id.removeprefix("dmsweb."): message.hint for message in messages}


@with_tables
def test_system_checks_name_each_next_step_from_empty_database_to_running_site(
    settings, monkeypatch, redis_url
):
    settings.REDIS_URL = redis_url
    selectors.clear_context_cache()
    assert hints(checks.check_site()) == {"W001": "run python manage.py migrate"}
    prepare(lambda text: None, admin=False)
    assert hints(checks.check_site()) == {"W002": "run celery -A dmsweb worker --beat"}
    Node.objects.update(last_seen_at=timezone.now())
    assert hints(checks.check_site()) == {"W003": "run celery -A dmsweb beat"}
    monkeypatch.setenv("DMS_PASSPHRASE", "another one")
    custody.clear_key_cache()
    assert "passphrase" in hints(checks.check_site())["E001"]


def test_static_files_redis_and_the_engine_are_checked(settings, monkeypatch, tmp_path):
    settings.STATIC_ROOT = tmp_path
    monkeypatch.setenv("REDIS_URL", f"unix://{tmp_path}/redis.sock")
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/docker.sock")
    found = hints(checks.check_machine())
    assert set(found) == {"W004", "W005", "W006"} and all(found.values())
    assert "manage.py collectstatic" in found["W004"]


def test_other_commands_do_not_run_these_checks():
    assert checks.TAG not in registry.registry.tags_available()


async def test_without_static_files_pages_show_the_fix_and_rest_still_works(settings, tmp_path):
    async def site(scope, receive, send):
        await send({"type": "http.response.start", "status": 204})
        await send({"type": "http.response.body"})

    settings.STATIC_ROOT = tmp_path
    process = WebProcess(site)
    process._static_problem = checks.find_static_files_problem()
    async with httpx.AsyncClient(
        transport=httpx.ASGITransport(process), base_url="http://localhost"
    ) as client:
        page, rest = await client.get("/login/"), await client.get("/api/v1/nodes/")
    assert (page.status_code, rest.status_code) == (503, 204)
    assert "manage.py collectstatic" in page.text
    assert "<style>" in page.text and "<link" not in page.text


@pytest.mark.parametrize(
    ("label", "path"),
    [
        ("node", "tests/unit/node"),
        ("tests", "tests"),
        ("tests.unit.dmsweb", "tests/unit/dmsweb"),
        ("tests/unit/test_docs.py::test_x", "tests/unit/test_docs.py::test_x"),
        ("tests.unit.test_docs.test_x", "tests/unit/test_docs.py::test_x"),
    ],
)
def test_a_label_of_manage_py_test_becomes_a_path(label, path):
    assert Runner().arguments([label]) == [path, "-n0"]
