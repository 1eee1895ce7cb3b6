"""Steps in which two people use one name, with their invariant: a job reads only data of the owner that was meant.

All data here is the name of its owner, so the log of a job says whose it has read. Each step removes what it has made.
"""

from tests.e2e.walk.model import OPERATOR, OWN, Person
from tests.e2e.walk.sites import COMMAND_MAX_S
from tests.e2e.walk.steps import IMAGE, SMALL, step
from tests.e2e.walk.walker import ENDED, Walker
from tests.support.services import wait_for

# Work on the own site needs no budget, so the site has no reason to refuse it.
OPTIONS = (*SMALL, "--own-machines")


def require_done(walker: Walker, person: Person, *words: str) -> str:
    answer = walker.type(person, *words)
    assert answer.done, answer.said
    return answer.out


def check_data_owner(walker: Walker, reader: Person, key: str, meant: Person) -> None:
    """Wait for the end of a job, and check whose data it has read."""
    wait_for(
        lambda: walker.sites.get(reader.name, f"/deployments/{key}/").json()["status"] in ENDED,
        timeout_s=COMMAND_MAX_S,
        what="the end of the job",
    )
    owners = set(walker.sites.run(reader.name, "logs", key, "--stream", "stdout", "--raw").out.split())
    assert owners == {meant.name}, f"a job that meant the data of {meant.name} has read that of {owners}"


def publish_dataset(walker: Walker, person: Person, name: str) -> None:
    folder = walker.sites.folder / person.name / name
    folder.mkdir()
    (folder / "owner").write_text(f"{person.name}\n")
    require_done(walker, person, "volumes", "create", name, "--node", OWN)
    require_done(walker, person, "volumes", "sync", name, name)
    require_done(walker, person, "volumes", "publish", name, "--site", "--wait")
    require_done(walker, person, "volumes", "delete", name)


@step(weight=1.5)
def schedule_with_equal_dataset_names(walker: Walker, reader: Person) -> None:
    name, meant = f"equal{next(walker.numbers)}", walker.somebody(reader)
    stranger = walker.chance.choice([person for person in walker.people if person is not meant])

    def run_schedule() -> bool:
        answer = walker.type(reader, "schedules", "run", name, "--json")
        if key := answer.done and answer.document["EnsembleID"]:
            check_data_owner(walker, reader, key, meant)
        return bool(key)

    publish_dataset(walker, meant, name)
    job = (*OPTIONS, "--dataset", f"{name}:/set", IMAGE, "cat", "/set/owner")
    require_done(walker, reader, "run", "--name", name, "--every", "24h", *job)
    require_done(walker, reader, "schedules", "pause", name)
    publish_dataset(walker, stranger, name)
    assert run_schedule(), "a dataset of the same name has stopped the schedule"
    require_done(walker, meant, "volumes", "withdraw", name, "--yes")  # the schedule still needs it
    assert not run_schedule(), "a schedule has mounted a withdrawn dataset"
    require_done(walker, reader, "schedules", "delete", name)
    require_done(walker, stranger, "volumes", "withdraw", name)


@step(when=lambda person: person.name != OPERATOR)
def chain_with_equal_job_names(walker: Walker, meant: Person) -> None:
    name = f"equal{next(walker.numbers)}"
    [reader] = (person for person in walker.people if person.name == OPERATOR)  # who sees the work of both
    [stranger] = (person for person in walker.people if person not in (meant, reader))

    def write_results(person: Person, *options: str) -> None:
        job = (*OPTIONS, "--results", "/owner", IMAGE, "sh", "-c", f"echo {person.name} >/owner")
        require_done(walker, person, "run", "--name", name, *options, *job)

    dependent = ("run", "-d", "--after", f"{name}:/in", *OPTIONS, IMAGE, "find", "/in", "-type", "f")
    dependent += ("-exec", "cat", "{}", "+")
    write_results(meant)
    key = require_done(walker, reader, *dependent).split()[0]
    check_data_owner(walker, reader, key, meant)
    write_results(stranger, "--array", "0")
    assert not walker.type(reader, *dependent).done, "the site has chosen between two owners of a name"
    require_done(walker, meant, "delete", name, "--stop")
    require_done(walker, reader, "start", key)
    check_data_owner(walker, reader, key, meant)
    require_done(walker, reader, "delete", key, "--stop")
    require_done(walker, stranger, "array", "delete", name)
