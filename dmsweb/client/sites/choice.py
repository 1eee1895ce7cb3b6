"""Chooses the joined site that gets new work."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from http import HTTPStatus
from pathlib import Path
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.ensemble.model import Ensemble
from deployments.ensemble.parse import parse_ensemble
from deployments.rules.names import derive_deployment_name
from dmsweb.client.checkpoints.unfinished_jobs import list_unfinished_jobs
from dmsweb.client.history.database import open_history
from dmsweb.client.history.places import list_places, save_place
from dmsweb.client.rerun.previous_job import RunIdentity, encode_folder
from dmsweb.client.session import SiteSession
from dmsweb.client.single_task import CPU, DISK, RAM, SingleTask, render_ensemble
from dmsweb.client.sites.lookup import JOB_OR_ARRAY, WorkKind, select_site_of_work
from dmsweb.client.sites.offers import PLACEHOLDER_IMAGE, Offer, build_size_ensemble, fetch_offer
from dmsweb.client.sites.survey import Survey, describe_refusal
from dmsweb.client.submission import DeploymentOptions
from dmsweb.client.task_preparation import Rerun, TaskInputs, can_continue_task, derive_run_identity
lazy from dmsweb.client.uploads.compose import ComposeFiles
lazy from dmsweb.client.uploads.source import preview_project

# It stands for work whose size is not known before a site is chosen.
SMALL_TASK: Final = SingleTask(
    executor="docker", image=PLACEHOLDER_IMAGE, command=(), cpu=CPU, ram=RAM, disk=DISK
)


@dataclass(frozen=True, slots=True, kw_only=True)
class NewWork:
    """Work that needs a site. `project` is the same for all work that shares files, images or caches."""

    kind: WorkKind
    name: str
    project: str
    ensemble: Ensemble
    # Set if it can continue an earlier run.
    identity: RunIdentity | None = None
    resume: bool = True

    @property
    def project_subject(self) -> str:
        """The subject under which the history knows the sites of its project."""
        return f"project:{self.project}"

    @property
    def command_subject(self) -> str:
        """The subject under which the history knows the sites of its earlier runs."""
        return self.identity.subject if self.identity else self.project_subject


def choose_site_for_task(
    session: SiteSession,
    task: SingleTask,
    inputs: TaskInputs,
    options: DeploymentOptions,
    rerun: Rerun | None,
) -> DeploymentOptions:
    """Select one of several sites for `run`, and return the options for that site. A schedule has no `rerun`.

    Raises ShorthandError, InvalidArgument or Refusal.
    """
    is_name_chosen = bool(task.name)
    task = inputs.script.complete_task(task) if inputs.script else task
    identity = derive_run_identity(task, inputs, options, rerun, is_name_chosen=is_name_chosen)
    ensemble = parse_ensemble(render_ensemble(task)).require_ensemble()
    name = derive_deployment_name(ensemble)
    work = NewWork(
        kind=WorkKind.ARRAY if identity.is_array else WorkKind.DEPLOYMENT if rerun else WorkKind.SCHEDULE,
        name=name,
        project=encode_folder(inputs.folder) if isinstance(inputs.folder, Path) else name,
        ensemble=ensemble,
        identity=identity if rerun and can_continue_task(task, inputs, identity) else None,
        resume=bool(rerun and rerun.resume) and not task.fresh_results,
    )
    return _choose_site(session, work, options)


def choose_site_for_files(
    session: SiteSession,
    files: ComposeFiles | None,
    options: DeploymentOptions,
    kind: WorkKind = WorkKind.DEPLOYMENT,
    *,
    prefix: str = "",
) -> DeploymentOptions:
    """Select one of several sites for an ensemble or a compose project, and return the options for that site.

    With `options.replace`, it is the site that has the name, if any has. `prefix` is that of a project's volumes.
    """
    name, ensemble = preview_project(files, prefix) if files else ("", None)
    name = options.name or name
    if ensemble and ensemble.timing.schedule:
        kind = WorkKind.SCHEDULE
    if options.replace and options.on not in (site.name for site in session.sites):
        if not name:
            session.require_one_site()
        if _select_site_of_predecessor(session, name, kind):
            return options
    ensemble = ensemble or parse_ensemble(render_ensemble(SMALL_TASK)).require_ensemble()
    return _choose_site(session, NewWork(kind=kind, name=name, project=name, ensemble=ensemble), options)


def _select_site_of_predecessor(session: SiteSession, name: str, kind: WorkKind) -> bool:
    """Return False only if it is certain that no site has the name."""
    try:
        select_site_of_work(session, name, [kind])
    except Refusal as refusal:
        if refusal.code != "not_found":
            raise
        if refusal.members.get("silent_sites"):
            refusal.hint = "to create it, name the site with --url NAME"
            raise
        return False
    return True


def _choose_site(session: SiteSession, work: NewWork, options: DeploymentOptions) -> DeploymentOptions:
    options = replace(options, on=session.select_named_site(options.on))
    if not session.has_several_sites:
        reason = "as you asked"
    elif dependencies := options.list_dependencies():
        select_site_of_work(session, dependencies[0], JOB_OR_ARRAY)
        reason = f"which has {dependencies[0]}"
    else:
        reason = _select_best_site(session, work, options.on)
    site = session.sites[0].name
    session.output.log(f"using the site {site}, {reason}")
    with open_history(session.home) as history:
        for subject in {work.kind.build_subject(work.name), work.project_subject, work.command_subject}:
            save_place(history, subject, site)
    return options


def _select_best_site(session: SiteSession, work: NewWork, machine: str) -> str:
    """Select the site with the best offer, and return the reason for that."""
    size_ensemble = build_size_ensemble(work.ensemble)
    joined = {site.name for site in session.sites}
    with open_history(session.home) as history:
        command_sites, project_sites = (
            [site for site in list_places(history, subject) if site in joined]
            for subject in (work.command_subject, work.project_subject)
        )
    if work.identity:  # these records outlast a deleted history
        job_sites = (job.site_name for job in list_unfinished_jobs(session.home, work.identity.key))
        command_sites += [site for site in job_sites if site in joined and site not in command_sites]
    known_sites = list(dict.fromkeys([*command_sites, *project_sites]))

    def ask_site(site: SiteSession) -> Offer:
        # An identity betrays the command and the folder, so only the sites that have had it get it.
        identity = work.identity if site.sites[0].name in command_sites else None
        return fetch_offer(site, size_ensemble, machine, identity)

    survey = Survey(session, ask_site)

    def continues_job(site: str) -> bool:
        job = survey.results[site].previous
        # A later run elsewhere has replaced this job.
        latest = survey.results.get(command_sites[0]) if site in command_sites[1:] else None
        is_replaced = latest and latest.previous and (latest.previous["ID"] or latest.previous["LastID"])
        return bool(job and job["ID"] and (work.resume or not job["Ended"]) and not is_replaced)

    def is_decided() -> bool:
        if machine:
            return bool(survey.results)
        usual = survey.results.get(known_sites[0]) if known_sites else None
        return usual is not None and (usual.fits_now or continues_job(known_sites[0]))

    survey.wait(is_decided)
    survey.wait_briefly()
    if machine:
        _require_one_site_with_machine(survey, machine)
    if not survey.results:
        raise survey.build_refusal()
    for site in known_sites:
        if not machine and site in survey.refusals:
            session.output.warn(
                describe_refusal(site, survey.refusals[site]),
                "what that site has is left out",
            )

    merits = {
        site: _list_merits(offer, continues_job(site), site in known_sites)
        for site, offer in survey.results.items()
    }
    # `max` takes the first of equal sites.
    candidates = [site for site in (*known_sites, *survey.sites) if site in merits]
    best = max(candidates, key=lambda site: [amount for amount, _ in merits[site]])
    session.select_site(survey.sites[best])
    reasons = (reason for amount, reason in merits[best] if amount)
    return f"which has the machine {machine}" if machine else next(reasons, "although no site has capacity")


def _list_merits(offer: Offer, continues_job: bool, has_project: bool) -> Sequence[tuple[int, str]]:
    """Return what speaks for a site, the weightiest first. A project's files can be sent again, but volumes cannot."""
    return (
        (continues_job, "which has the earlier job"),
        (offer.existing_volumes, "which has its volumes"),
        (offer.fits_now and has_project, "which has the project"),
        (offer.fits_now, "which has free capacity"),
        (offer.fits_later, "although it has no free capacity now"),
        (has_project, "which has the project"),
    )


def _require_one_site_with_machine(survey: Survey[Offer], machine: str) -> None:
    if len(survey.results) > 1:
        detail = f"several sites have a machine {machine}: {', '.join(sorted(survey.results))}"
        raise Refusal("ambiguous_name", detail, status=409, hint="name the site with --url NAME")
    if not survey.results:
        reasons = [
            describe_refusal(site, refusal)
            for site, refusal in sorted(survey.refusals.items())
            if refusal.status != HTTPStatus.NOT_FOUND
        ]
        detail = "; ".join([f"no machine or site is called {machine[:200]!r}", *reasons])
        hint = f"the joined sites are {', '.join(survey.sites)}"
        raise Refusal("not_found", detail, status=404, hint=hint)
