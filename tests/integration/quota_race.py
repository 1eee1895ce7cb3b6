"""Many hands at one quota: `python -m tests.integration.quota_race ROUNDS`.

A process of its own, so that it can run on any database: DATABASE_URL or DMS_HOME say which. It ends with 0 when
never more was let in, or committed, than the limit allows, and never less.
"""

import sys
from functools import partial

import django

from tests.integration.fight import run_in_threads

HANDS = 8
ALLOWED = 3


def main(rounds: int) -> None:
    """Submit at once; then lower the limit while everything that was let in is committed at once."""
    from capabilities.rules.refusal import Refusal
    from deployments.engine.advance import deployment_advance
    from deployments.models import Deployment
    from deployments.quotas.services import set_quota
    from dmsweb.database.schema import migrate_if_needed
    from node.models import Reservation
    from node.outside import OUTSIDE
    from tests.support.deployments import factories

    migrate_if_needed(lambda text: None)
    OUTSIDE.probe = None
    sys.setswitchinterval(1e-5)
    node = factories.make_node(cpu_centicores=10_000, ram_bytes=1 << 40, disk_bytes=1 << 40)
    resources = {"cpu": {"cores": 1}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}}
    tree = factories.make_ensemble({"one": factories.make_allocation(resources=resources)})
    for number in range(rounds):
        owner = factories.make_owner(f"owner{number}")
        set_quota(owner, {"cpu_centicores": ALLOWED * 100})
        let_in: list[str] = []

        def submit() -> None:
            try:
                let_in.append(factories.submit_ensemble(node, owner, tree).pk)  # noqa: B023 - done before the next round
            except Refusal as refusal:
                assert refusal.code == "quota_exceeded", refusal

        run_in_threads([submit] * HANDS)
        assert len(let_in) == ALLOWED, let_in
        lower = partial(set_quota, owner, {"cpu_centicores": (ALLOWED - 1) * 100})
        run_in_threads([lower, *(partial(deployment_advance, pk) for pk in let_in)])
        held = Reservation.objects.filter(owner=owner).count()
        unfinished = Deployment.objects.filter(owner=owner).exclude(status="Failed").count()
        assert held == unfinished, (held, unfinished)


if __name__ == "__main__":
    django.setup()
    main(int(sys.argv[1]))
