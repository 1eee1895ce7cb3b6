"""A message such as "web is deleted" waits for the next page that a person sees."""

import re

import pytest

from deployments.models import Deployment
from dmsweb.accounts.roles import assign_role

LIVE = {"X-Live": "1"}


@pytest.fixture
def ended(people):
    row = people.deploy("alice")
    Deployment.objects.filter(pk=row.pk).update(status="Completed")
    return row


def test_live_update_does_not_consume_flash_messages(people, ended):
    browser = people.client("alice")
    assert browser.post(f"/deployments/{ended.pk}/delete/").status_code == 302
    assert browser.get("/deployments/", headers=LIVE).status_code == 200
    assert b"is deleted." in browser.get("/deployments/").content
    assert b"is deleted." not in browser.get("/deployments/").content


def test_live_admin_page_adds_no_message_about_a_deleted_row(people, ended):
    browser = people.client("alice")
    address = f"/admin/deployments/deployment/{ended.pk}/change/"
    assert b"data-live-gone" in browser.get(address).content
    assert browser.post(address, {"act": "delete"}).status_code == 302
    assert browser.get(address, headers=LIVE).status_code == 404
    page = browser.get("/admin/").content
    assert b"is deleted." in page
    assert b"exist" not in page


def test_open_page_says_whether_its_job_is_deleted_or_only_hidden(people):
    job, browser = people.deploy("charlie", status="Running"), people.client("bob")
    assign_role(people.bob, "operator")
    page = f"/deployments/{job.pk}/"
    address = re.search(r'data-live-gone="([^"]+)"', browser.get(page).text)[1]
    assign_role(people.bob, "deployer")
    assert browser.get(page, headers=LIVE).status_code == 404
    assert f"You may no longer see {job.name}" in browser.get(address, follow=True).text
    Deployment.objects.update(delete_wanted=True)
    assert f"{job.name} has been deleted." in browser.get(address, follow=True).text
    assert job.name not in browser.get(f"{address}x", follow=True).text
