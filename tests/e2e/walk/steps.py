"""What a person may do next. A step types commands, and changes the model as the manual says.

A site may refuse any command with a reason. The model then stays as it is.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

from tests.e2e.walk.model import (
    DATA,
    LEVELS,
    OPERATOR,
    OWN,
    PROJECT,
    PROVIDER,
    ROLES,
    SCHEDULE,
    SPARE,
    TEAM,
    Backup,
    Person,
    Schedule,
    Version,
    Volume,
)
from tests.e2e.walk.sites import COMMAND_MAX_S
from tests.e2e.walk.walker import ENDED, Walker
from tests.support.services import wait_for

IMAGE = "dms.local/base:1"
SMALL = ("--cpu", "0.05", "--ram", "32MiB", "--disk", "32MiB")
OTHER = {OWN: PROVIDER, PROVIDER: OWN}
DEPLOYMENT, VOLUME = "/dms/node/deployment/", "/dms/node/volume/"


@dataclass(frozen=True)
class Step:
    """`when` says whether a person has what the step needs. `behaviors` are the changing ones that it invokes."""

    take: Callable[[Walker, Person], None]
    when: Callable[[Person], object]
    behaviors: tuple[str, ...]
    weight: float


STEPS: list[Step] = []


def step(*behaviors: str, when: Callable[[Person], object] = lambda owner: True, weight: float = 1):
    def register(take):
        STEPS.append(Step(take, when, behaviors, weight))
        return take

    return register


def running(owner: Person) -> bool:
    return owner.running


def stopped(owner: Person) -> bool:
    return owner.project is not None and not owner.running


def has_project(owner: Person) -> bool:
    return owner.project is not None


def project_of(owner: Person) -> str:
    return f"{owner.name}/{PROJECT}"


# The project


def write_compose(walker: Walker, owner: Person, version: Version) -> Version:
    service = {
        "image": IMAGE,
        "command": "sleep 99999",
        "init": True,
        "restart": "always",
        "network_mode": "none",
        "cpus": 0.05,
        "mem_limit": "32m",
        "scale": version.copies,
        "environment": {"MARK": str(version.mark)},
        "volumes": ["data:/data", "./folder:/folder"],
    }
    if version.has_secret:
        service["environment"]["KEY"] = "${secret:KEY}"
    if version.peer:
        # Without `node`, the service gets an ensemble node of its own.
        service["x-dms"] = {"peer": walker.sites.peers[version.peer]} | (
            {"node": "node1"} if version.mark % 3 else {}
        )
    data = {"x-dms": {"shared": True}} if version.shared else {}
    project = {"name": PROJECT, "services": {"db": service}, "volumes": {"data": data}}
    if version.sleeps:
        project["x-dms"] = {"sleep_after": "10s"}
    walker.sites.write(owner.name, "compose.yaml", project)
    return version


def new_version(walker: Walker, owner: Person, peer: str = "") -> Version:
    return write_compose(
        walker, owner, Version(next(walker.numbers), shared=walker.sometimes(0.3), peer=peer)
    )


def bring_up(walker: Walker, who: Person, owner: Person, version: Version, *words: str) -> str:
    """Type a command after which the project runs in this version; return what it has said if it is done."""
    allowed = who.may("manage", owner)
    answer = walker.type(who, *words, allowed=allowed, folder=owner.name)
    if allowed and owner.project and {"start", "restart"}.isdisjoint(words):
        owner.project.container_rows.clear()
    if allowed:
        walker.follow(owner, version)
    if answer.done:
        walker.is_up(owner, version)
    return answer.said if answer.done else ""


@step(DEPLOYMENT + "new", when=lambda owner: not owner.project, weight=6)
def deploy(walker: Walker, owner: Person) -> None:
    words = walker.chance.choice([("deploy", "--wait"), ("apply", "--wait"), ("compose", "up", "-d")])
    version = new_version(walker, owner)
    # `apply` refuses a name that somebody shares, because it may mean theirs.
    shared = any(one.project and one.project.shares for one in walker.people)
    possible = not shared and len({one.node for one in owner.volumes}) < 2
    assert bring_up(walker, owner, owner, version, *words) or not possible, "nothing was in its way"


@step(DEPLOYMENT + "update", when=has_project)
def apply(walker: Walker, owner: Person) -> None:
    version = new_version(walker, owner)
    bring_up(walker, walker.somebody(owner), owner, version, "apply", "--name", project_of(owner), "--wait")


@step(DEPLOYMENT + "update", when=running)
def apply_with_another_peer(walker: Walker, owner: Person) -> None:
    bring_up(walker, owner, owner, new_version(walker, owner, OTHER[owner.project.node]), "apply", "--wait")


@step(when=has_project)
def compose_up(walker: Walker, owner: Person) -> None:
    version = write_compose(walker, owner, replace(owner.project.version, peer=""))
    bring_up(walker, owner, owner, version, "compose", "up", "-d")


@step(DEPLOYMENT + "update/scale", when=running)
def scale(walker: Walker, owner: Person) -> None:
    before = owner.project.version
    version = replace(before, copies=3 - before.copies)
    words = ("scale", project_of(owner), f"db={version.copies}", "--wait")
    if (said := bring_up(walker, walker.somebody(owner), owner, version, *words)) and version.copies > 1:
        warned = any(DATA in line and "write" in line for line in said.splitlines())
        assert warned != version.shared, (
            f"rule 1: a second writer needs a warning, unless it is wanted:\n{said}"
        )


@step(DEPLOYMENT + "update/rollback", when=lambda owner: owner.running and len(owner.project.history) > 1)
def roll_back(walker: Walker, owner: Person) -> None:
    number, version = walker.chance.choice(sorted(owner.project.history.items())[:-1])
    words = ("rollback", project_of(owner), "--to", str(number), "--wait")
    bring_up(walker, walker.somebody(owner), owner, version, *words)


@step(DEPLOYMENT + "start", when=stopped, weight=3)
def start(walker: Walker, owner: Person) -> None:
    who = walker.somebody(owner)
    words = ("compose", "start") if who is owner and walker.sometimes(0.5) else ("start", project_of(owner))
    bring_up(walker, who, owner, owner.project.version, *words, "--wait")


@step("/dms/node/allocation/restart", "/dms/node/allocation/stop", when=running)
def restart(walker: Walker, owner: Person) -> None:
    who = walker.somebody(owner)
    words = ("compose", "restart") if who is owner else ("restart", project_of(owner))
    bring_up(walker, who, owner, owner.project.version, *words, "--wait")


@step(DEPLOYMENT + "shutdown", when=running)
def stop(walker: Walker, owner: Person, who: Person | None = None) -> None:
    who = who or walker.somebody(owner)
    words = ("compose", "stop") if who is owner and walker.sometimes(0.5) else ("stop", project_of(owner))
    if walker.type(who, *words, "--wait", allowed=who.may("manage", owner)).done:
        owner.project.running = False


@step("/dms/node/allocation/exec", when=running)
def append(walker: Walker, owner: Person) -> None:
    walker.append(walker.chance.choice(walker.people), owner)


@step(when=lambda owner: owner.running and owner.budget_left, weight=0.7)
def sleep_and_wake(walker: Walker, owner: Person) -> None:
    version = write_compose(walker, owner, Version(next(walker.numbers), sleeps=True))
    if not bring_up(walker, owner, owner, version, "apply", "--wait"):
        return
    project = owner.project

    def sleeps() -> bool:
        shown = walker.sites.get(owner.name, f"/deployments/{project.key}/").json()
        return bool(shown["asleep_at"]) and shown["status"] in ENDED

    wait_for(sleeps, timeout_s=COMMAND_MAX_S, what="its sleep", every_s=1)
    walker.type(owner, "prune", "--all", "--yes")
    deleted = walker.type(
        owner, "volumes", "delete", "--yes", *named(owner, owner.volume(DATA, project.node))
    )
    assert not deleted.done, "rule 1: a volume was deleted under work that sleeps"
    for stranger in (who for who in walker.people if not who.may("use", owner)):
        walker.append(stranger, owner)
    assert sleeps(), "rule 2: somebody has woken it who may not use it"
    if walker.sometimes(0.3):
        disturb(walker)
    user = walker.chance.choice([who for who in walker.people if who.may("use", owner)])
    wait_for(lambda: walker.append(user, owner).done, timeout_s=COMMAND_MAX_S, what="its wake", every_s=2)
    # The other steps expect a project to run until somebody stops it.
    project.history = {number: old for number, old in project.history.items() if not old.sleeps}
    assert bring_up(walker, owner, owner, new_version(walker, owner), "apply", "--wait"), (
        "nothing was in its way"
    )
    services_answer(walker)


@step(DEPLOYMENT + "move", when=running, weight=2)
def move(walker: Walker, owner: Person) -> None:
    who, target = walker.somebody(owner), OTHER[owner.project.node]
    if not walker.type(
        who, "move", "--yes", project_of(owner), "--to", target, allowed=who.oversees(owner)
    ).done:
        return
    # The next row may reach either container.
    owner.project.container_rows.clear()
    walker.append(owner, owner)
    owner.project.container_rows.clear()
    perhaps_disturb(walker)
    walker.follow(owner)
    ended = walker.sites.ask(owner.name, DEPLOYMENT + "info/move", ID=owner.project.key)
    print(f"    # the move is {ended['State']} {ended['Reason']}")
    assert (ended["State"] == "done") == (owner.project.node == target), f"rule 3: {ended}"
    assert ended["State"] == "done" or ended["Reason"], "rule 3: the move has gone back without a reason"
    services_answer(walker)


@step(DEPLOYMENT + "run", when=running)
def one_off(walker: Walker, owner: Person) -> None:
    write_compose(walker, owner, replace(owner.project.version, peer=""))
    row = str(next(walker.numbers))
    if walker.type(owner, "compose", "run", "--rm", "db", "sh", "-c", f"echo {row} >> /data/rows").done:
        walker.task_ran(owner, owner.project.node, row)


@step(DEPLOYMENT + "delete", when=has_project, weight=0.7)
def delete(walker: Walker, owner: Person) -> None:
    who, volumes = walker.somebody(owner), ("-v",) * walker.sometimes(0.5)
    words = ("compose", "down") if who is owner else ("delete", project_of(owner), "--stop")
    allowed = who.may("manage", owner)
    answer = walker.type(who, *words, *volumes, allowed=allowed)
    # The project's folder stays, and so does a copy that the project has never mounted.
    doomed = [one for one in owner.called(DATA) if one.of_project and volumes and answer.done]
    if allowed:
        walker.follow(owner)
    assert not (answer.done and owner.project), "rule 3: the project is still there"
    listed = walker.listed()
    for volume in (one for one in doomed if (owner.name, one.name, one.node) not in listed):
        forget(owner, volume)


@step(when=lambda owner: not owner.project, weight=2)
def take_down_what_is_not_up(walker: Walker, owner: Person) -> None:
    """Others have a project of this name, which the check after the step expects to be there."""
    new_version(walker, owner)
    walker.type(owner, "compose", "down", "-v")


@step(DEPLOYMENT + "prune", weight=0.5)
def prune(walker: Walker, owner: Person) -> None:
    if walker.type(owner, "prune", "--all", "--yes").done and stopped(owner):
        walker.follow(owner)
        assert not owner.project, "rule 3: the stopped project is still there"


# Volumes


def forget(owner: Person, volume: Volume) -> None:
    assert not owner.needs(volume), f"rule 1: {volume.name} was deleted under work that runs or waits"
    owner.volumes.remove(volume)


def fill(owner: Person, name: str, node: str, source: Volume | Backup, *, replaces: bool) -> None:
    """Note that a copy or a restore has made a volume, or has replaced one."""
    if (target := owner.volume(name, node)) is None:
        owner.volumes.append(target := Volume(name, node))
    else:
        assert replaces, f"rule 1: {name} on {node} was replaced without --replace"
        assert not owner.mounts(target), f"rule 1: {name} was replaced under a running service"
    target.rows, target.unsure = source.rows, source.unsure


def named(owner: Person, volume: Volume) -> tuple[str, ...]:
    return (volume.name, "--owner", owner.name, "--node", volume.node)


@step(VOLUME + "copy", when=lambda owner: owner.called(DATA))
def copy(walker: Walker, owner: Person) -> None:
    who, source = walker.somebody(owner), walker.chance.choice(owner.called(DATA) + owner.called(SPARE))
    name, node = walker.chance.choice(
        [(source.name, OTHER[source.node]), (SPARE if source.name == DATA else DATA, source.node)]
    )
    replaces = ("--replace", "--yes") * walker.sometimes(0.6)
    words = ("volumes", "copy", *named(owner, source), "--as", name, "--to", node, *replaces, "--json")
    allowed = who is owner or (who.oversees(owner) and not replaces)
    if not (answer := walker.type(who, *words, allowed=allowed)).done:
        return
    if owner.mounts(source):
        # The last pass waits until nothing writes.
        walker.append(owner, owner)
        stop(walker, owner, owner)
    perhaps_disturb(walker)
    if walker.copy_ends(owner, answer.document["ID"]):
        fill(owner, name, node, source, replaces=bool(replaces))


@step(VOLUME + "backup", when=lambda owner: owner.called(DATA), weight=1.5)
def back_up(walker: Walker, owner: Person) -> None:
    volume = walker.chance.choice(owner.expected(DATA))
    if (answer := walker.type(owner, "volumes", "backup", *named(owner, volume), "--wait", "--json")).done:
        owner.backups.append(Backup(answer.document["Newest"], volume, volume.rows, volume.unsure))


@step(VOLUME + "restore", when=lambda owner: owner.backups, weight=2)
def restore(walker: Walker, owner: Person) -> None:
    who, backup = walker.somebody(owner), walker.chance.choice(owner.backups)
    how = walker.chance.choice(
        [("--replace", "--yes"), ("--replace", "--yes"), (), ("--as", SPARE, "--replace")]
    )
    name = SPARE if SPARE in how else DATA
    if name == DATA and owner.running and walker.sometimes(0.7):
        stop(walker, owner, owner)
    words = ("volumes", "restore", DATA, "--backup", str(backup.number), *how, "--json")
    if not (answer := walker.type(who, *words, allowed=who is owner)).done:
        return
    perhaps_disturb(walker)
    if walker.copy_ends(owner, answer.document["ID"]):
        node = answer.document["Node"]
        meant = [backup.volume] if backup.volume in owner.volumes else owner.called(DATA)
        right = name == SPARE or not meant or node in {one.node for one in meant}
        assert right, f"rule 3: the restore has made a second volume on {node}"
        fill(owner, name, node, backup, replaces=bool(how))


@step(VOLUME + "files", when=lambda owner: owner.called(DATA))
def fetch(walker: Walker, owner: Person) -> None:
    who, volume = walker.chance.choice(walker.people), walker.chance.choice(owner.called(DATA))
    number = walker.listed()[owner.name, volume.name, volume.node]
    print(f"{who.name}$ curl /api/v1/volumes/{number}/files/content/?path=/rows")
    answer = walker.sites.get(who.name, f"/volumes/{number}/files/content/", path="/rows")
    assert who.may_with_volumes("use", owner) or not answer.is_success, (
        f"rule 2: {who.name} has read the volume"
    )


@step(VOLUME + "delete", when=lambda owner: owner.volumes, weight=1.5)
def delete_volume(walker: Walker, owner: Person) -> None:
    who, volume = walker.somebody(owner), walker.chance.choice(owner.volumes)
    allowed = who.may_with_volumes("manage", owner)
    if walker.type(who, "volumes", "delete", "--yes", *named(owner, volume), allowed=allowed).done:
        forget(owner, volume)


@step(VOLUME + "create", when=lambda owner: not owner.called(SPARE), weight=0.7)
def create_and_sync(walker: Walker, owner: Person) -> None:
    node, row = walker.chance.choice([OWN, PROVIDER]), str(next(walker.numbers))
    if not walker.type(owner, "volumes", "create", SPARE, "--node", node).done:
        return
    owner.volumes.append(volume := Volume(SPARE, node))
    who = walker.somebody(owner)
    (folder := walker.sites.folder / who.name / f"in{row}").mkdir()
    (folder / "rows").write_text(f"{row}\n")
    words = ("volumes", "sync", folder.name, f"{owner.name}/{SPARE}")
    if walker.type(who, *words, allowed=who.may_with_volumes("use", owner)).done:
        volume.rows = frozenset({row})


@step(when=lambda owner: owner.called(DATA), weight=0.7)
def sync_back(walker: Walker, owner: Person) -> None:
    who, volume = walker.chance.choice(walker.people), walker.chance.choice(owner.called(DATA))
    rows = walker.sites.folder / who.name / f"out{next(walker.numbers)}" / "rows"
    words = ("volumes", "sync", f"{owner.name}/{DATA}", str(rows.parent), "--node", volume.node)
    if walker.type(who, *words, allowed=who.may_with_volumes("use", owner)).done:
        demand_rows(volume, rows.read_text() if rows.exists() else "")


def demand_rows(volume: Volume, text: str) -> None:
    assert volume.rows <= set(text.split()) <= volume.rows | volume.unsure, f"rule 3: other rows: {text}"


@step(
    *(f"{VOLUME}dataset/{verb}" for verb in ("publish", "audience", "withdraw")),
    when=lambda owner: owner.volumes,
)
def publish_mount_and_withdraw(walker: Walker, owner: Person) -> None:
    volume, name = walker.chance.choice(owner.volumes), f"set{next(walker.numbers)}"
    if not walker.type(owner, "volumes", "publish", *named(owner, volume), "--as", name, "--wait").done:
        return
    assert not owner.mounts(volume), "rule 3: a volume was published while a service wrote to it"

    def mount(who: Person, *, allowed: bool) -> None:
        words = (
            "run",
            "--rm",
            *SMALL,
            "--dataset",
            f"{owner.name}/{name}:/set",
            IMAGE,
            "sh",
            "-c",
            "cat /set/rows; :",
        )
        if (answer := walker.type(who, *words, allowed=allowed)).done:
            demand_rows(volume, answer.out)

    who, audience = walker.chance.choice(walker.people), walker.chance.choice([("--site",), ("--team", TEAM)])
    mount(who, allowed=who is owner)
    if walker.type(owner, "volumes", "audience", name, *audience).done:
        perhaps_disturb(walker)
        mount(who, allowed=who is owner or who.in_team or TEAM not in audience)
    words = ("volumes", "withdraw", f"{owner.name}/{name}")
    assert walker.type(who, *words, allowed=who.oversees(owner)).done or walker.type(owner, *words).done
    mount(owner, allowed=False)


# Schedules, arrays and chains


@step(weight=0.7)
def chain(walker: Walker, owner: Person) -> None:
    who, row = walker.somebody(owner), str(next(walker.numbers))
    first = (
        "run",
        "-d",
        "--name",
        f"first{row}",
        *SMALL,
        "--results",
        "/row",
        IMAGE,
        "sh",
        "-c",
        f"echo {row} >/row",
    )
    if walker.type(owner, *first).done:
        second = ("run", "--rm", "--after", f"{owner.name}/first{row}:/in", *SMALL, IMAGE, "cat", "/in/row")
        answer = walker.type(who, *second, allowed=who.oversees(owner))
        assert answer.out.split() == [row] * answer.done, "rule 3: it has got other results"
        walker.type(owner, "delete", f"first{row}", "--stop")


@step(DEPLOYMENT + "schedule/set", when=lambda owner: owner.called(DATA))
def set_schedule(walker: Walker, owner: Person) -> None:
    script = "echo $DMS_SCHEDULED_AT | tee -a /data/rows"
    task = {
        "type": "task",
        "executor": "docker",
        "resources": {"cpu": {"cores": 0.05}, "ram": {"size": "32MiB"}, "disk": {"size": "32MiB"}},
        "execution": {"type": "docker", "image": IMAGE, "cmd": ["sh", "-c", script]},
        "volume": [{"type": "local", "src": DATA, "mount_destination": "/data"}],
    }
    ensemble = {"version": "V1", "schedule": "0 0 29 2 *", "allocations": {"add": task}}
    walker.sites.write(owner.name, "nightly.yaml", ensemble | {"nodes": {"one": {"allocations": ["add"]}}})
    team = not owner.schedule.team if owner.schedule else walker.sometimes(0.7)
    words = ("deploy", "-f", "nightly.yaml", "--name", SCHEDULE, "--replace", "--team", TEAM * team)
    if walker.type(owner, *words, allowed=owner.in_team or not team or owner.name == OPERATOR).done:
        owner.schedule = Schedule(team, owner.schedule.runs if owner.schedule else [])


@step(DEPLOYMENT + "schedule/run", when=lambda owner: owner.schedule, weight=2)
def run_schedule(walker: Walker, owner: Person, who: Person | None = None, *, deploys: bool = True) -> None:
    who, sites = who or walker.somebody(owner), walker.sites
    words = ("schedules", "run", f"{owner.name}/{SCHEDULE}", "--json")
    answer = walker.type(who, *words, allowed=who.may_with_schedule(owner))
    if not answer.done or not (key := answer.document["EnsembleID"]):
        return
    member = owner.in_team or not owner.schedule.team or owner.name == OPERATOR
    assert deploys and member, f"rule 2: {owner.name} may no longer deploy that"
    owner.schedule.runs.append(key)

    def ended() -> bool:
        run = sites.get(owner.name, f"/deployments/{key}/").json()
        if run["queued_at"]:
            assert run["reason"], "rule 3: it waits without a reason"
            sites.run(owner.name, "stop", key, "--wait")
        return run["status"] in ENDED

    wait_for(ended, timeout_s=COMMAND_MAX_S, what="the end of the run")
    for one in sites.rows(owner.name, "/allocations/", deployment=key):
        if one["exit_code"] == 0:
            walker.task_ran(owner, one["node"], sites.run(owner.name, "logs", key).out.split()[-1])


@step(DEPLOYMENT + "schedule/delete", when=lambda owner: owner.schedule, weight=0.4)
def delete_schedule(walker: Walker, owner: Person) -> None:
    who = walker.somebody(owner)
    words = ("schedules", "delete", f"{owner.name}/{SCHEDULE}")
    if walker.type(who, *words, allowed=who.may_with_schedule(owner)).done:
        owner.schedule = None


@step(DEPLOYMENT + "array/new", DEPLOYMENT + "array/delete", when=lambda owner: owner.called(DATA))
def array(walker: Walker, owner: Person) -> None:
    number = next(walker.numbers)
    name, script = f"batch{number}", f"echo {number}.$DMS_ARRAY_INDEX >> /data/rows"
    words = (
        "run",
        "--array",
        "0-1",
        "--name",
        name,
        *SMALL,
        "-v",
        f"{DATA}:/data",
        IMAGE,
        "sh",
        "-c",
        script,
    )
    if walker.type(owner, *words).done:
        tasks = walker.sites.ask(owner.name, DEPLOYMENT + "info/array", ID=name)["Tasks"]
        assert len(tasks) == 2, f"rule 3: {tasks}"
        for task in tasks:
            walker.task_ran(owner, task["Machine"], f"{number}.{task['Index']}")
        walker.type(owner, "array", "delete", name)


# Rights


@step(DEPLOYMENT + "share", when=has_project, weight=1.5)
def share(walker: Walker, owner: Person) -> None:
    who, level = walker.somebody(owner), walker.chance.choice(LEVELS)
    holder = walker.chance.choice([TEAM, "bob" if owner.name == "ann" else "ann"])
    if walker.type(who, "share", project_of(owner), holder, "--may", level, allowed=who is owner).done:
        owner.project.shares[holder] = level


@step(DEPLOYMENT + "share", when=lambda owner: owner.project and owner.project.shares)
def unshare(walker: Walker, owner: Person) -> None:
    holder = walker.chance.choice(sorted(owner.project.shares))
    if walker.type(owner, "share", PROJECT, holder, "--stop").done:
        del owner.project.shares[holder]


@step("/dms/team/member", weight=0.5)
def join_or_leave_the_team(walker: Walker, owner: Person) -> None:
    owner.in_team = not owner.in_team
    walker.sites.administer("/dms/team/member", Team=TEAM, User=owner.name, Role="deployer" * owner.in_team)


@step("/dms/user/role", when=lambda owner: owner.name != OPERATOR and owner.schedule, weight=0.5)
def be_a_viewer_for_a_while(walker: Walker, owner: Person) -> None:
    walker.sites.administer("/dms/user/role", Name=owner.name, Role="viewer")
    run_schedule(walker, owner, walker.people[-1], deploys=False)
    walker.type(owner, "volumes", "delete", DATA, allowed=False)
    walker.sites.administer("/dms/user/role", Name=owner.name, Role=ROLES[owner.name])


@step("/dms/node/cost/budget/set", when=lambda owner: owner.running and owner.project.node == OWN, weight=0.7)
def lack_a_budget_for_a_while(walker: Walker, owner: Person) -> None:
    walker.sites.administer("/dms/node/cost/budget/set", For=owner.name, Amount="0 EUR")
    owner.budget_left = False
    walker.chance.choice([move, apply_with_another_peer])(walker, owner)
    walker.sites.administer("/dms/node/cost/budget/set", For=owner.name, Amount="1000 EUR")
    owner.budget_left = True


# Restarts, kills and cuts


@step(when=lambda owner: owner.volumes, weight=0.7)
def disturb(walker: Walker, owner: Person | None = None) -> None:
    sites, site = walker.sites, walker.chance.choice(walker.sites.bed.sites)
    match walker.chance.choice(["restart", "kill", "power", "cut"]):
        case "cut":
            sites.disturb("partition", f"{OWN}|{PROVIDER}")
            wait_for(lambda: sites.own.cli("peers", "ping", sites.provider.did, check=False).returncode)
            sites.disturb("heal")
        case "restart":
            print(f"root$ dms down  # on {site.name}")
            site.cli("down")
            sites.disturb("start", site.name)
        case how:
            sites.disturb("kill", site.name, *["--machine"] * (how == "power"))
            sites.disturb("start", site.name)
    if owner is not None:
        services_answer(walker)


def perhaps_disturb(walker: Walker) -> None:
    """Disturb a move, a copy or a restore that has just begun, now and then."""
    if walker.sometimes(0.2):
        disturb(walker)
        services_answer(walker)


def services_answer(walker: Walker) -> None:
    for owner in filter(running, walker.people):

        def answers(owner: Person = owner) -> bool:
            walker.follow(owner)
            assert owner.running, f"rule 3: nobody has stopped the project of {owner.name}"
            return walker.append(owner, owner).done

        wait_for(answers, timeout_s=COMMAND_MAX_S, what=f"the service of {owner.name}", every_s=2)
