"""Steps after which a service must still have the files of its container. `Walker.append` checks them."""

from tests.e2e.walk.model import OWN, PROJECT, Version
from tests.e2e.walk.sites import COMMAND_MAX_S
from tests.e2e.walk.steps import (
    DEPLOYMENT,
    bring_up,
    new_version,
    running,
    services_answer,
    step,
    write_compose,
)
from tests.support.services import wait_for


@step("/dms/node/drain", when=running, weight=1.5)
def drain_for_a_while(walker, owner):
    sites, project = walker.sites, owner.project
    site = sites.own if project.node == OWN else sites.provider
    walker.append(owner, owner)
    print(f"root$ dms drain --notice 0  # on {site.name}")
    site.ask("/dms/node/drain", NoticeSeconds=0)

    def has_left():
        instances = sites.rows(owner.name, "/allocations/", deployment=project.key)
        return not any((row["node"], row["status"]) == (site.name, "running") for row in instances)

    wait_for(has_left, timeout_s=COMMAND_MAX_S, what="the eviction", every_s=1)
    print(f"root$ dms drain --off  # on {site.name}")
    site.ask("/dms/node/drain", Drain=False)
    services_answer(walker)


@step(DEPLOYMENT + "secret/set", when=lambda owner: owner.running and owner.project.node == OWN)
def change_a_secret(walker, owner):
    def set_secret():
        value = f"secret-{next(walker.numbers)}"
        print(f"{owner.name}$ printf {value} | dms secrets set KEY")
        walker.sites.ask(owner.name, DEPLOYMENT + "secret/set", Name="KEY", Secret=value)
        return value

    set_secret()
    version = write_compose(walker, owner, Version(next(walker.numbers), has_secret=True))
    assert bring_up(walker, owner, owner, version, "apply", "--wait")
    value = set_secret()
    assert bring_up(walker, owner, owner, version, "restart", PROJECT, "--wait")
    assert walker.type(owner, "exec", PROJECT, "--", "sh", "-c", f'[ "$KEY" = {value} ]').done
    # The other steps expect versions that may run anywhere, whoever applies them.
    project = owner.project
    project.history = {number: old for number, old in project.history.items() if not old.has_secret}
    assert bring_up(walker, owner, owner, new_version(walker, owner), "apply", "--wait")
