"""Two running sites, one of which lends its GPUs to the other."""

import json
from contextlib import contextmanager

from tests.support.services import wait_for
from tests.support.site import running_site

IMAGE = "dms.local/base:1"


@contextmanager
def lend_machine(environment):
    with running_site(environment) as lender, running_site() as borrower:
        lender.cli("machines", "onboard")
        lender.cli("capability", "--price", "3600 EUR per GPU")
        borrower.cli("join", lender.json("invite", "--pool")["Link"], "--yes")
        yield lender, borrower


def find_deployment(site, name):
    return next(row for row in site.read("/deployments/")["items"] if row["name"] == name)


def compare_statements(lender, borrower):
    lender.cli("costs", "close", borrower.document["did"])
    (number,) = (statement["ID"] for statement in lender.json("costs", "list")["Statements"])
    wait_for(
        lambda: lender.json("costs", "show", number)["State"] == "unpaid", what="both signatures", every_s=2
    )
    given, received = (site.cli("costs", "show", number, "--signed").stdout for site in (lender, borrower))
    assert given == received
    lines = json.loads(given)["statement"]["lines"]
    assert any(line["provider"]["seconds"] for line in lines)
    for line in lines:
        assert line["provider"] == line["requestor"]
        assert float(line["provider"]["amount"]) == line["provider"]["seconds"]
