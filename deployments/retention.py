"""The rules for how long rows of deployments are kept."""

from django.db.models import Exists, OuterRef, Q

from capabilities.config.numbers import NUMBERS
from capabilities.retention import (
    CascadeRule,
    CustomSweepRule,
    KeepForeverRule,
    MaxAgeRule,
    MaxCountRule,
    RetentionRule,
)
from deployments.addresses.services import prune_service_tokens
from deployments.addresses.visits import prune_visits
from deployments.allocations.services.lifecycle import prune_replaced_instances
from deployments.allocations.services.usage import prune_allocation_samples
from deployments.arrays.services import prune_old_arrays
from deployments.costs.services.charges import prune_charges
from deployments.exec.services import prune_exec_sessions
from deployments.models import Allocation
from deployments.removal.services import prune_old_deployments
from deployments.results.retention import prune_results_copies
from deployments.rules.states import TRANSFER_OPEN
from deployments.transfers.incoming import prune_incoming_copies
from deployments.usage.services import roll_up_usage
from deployments.versions.services import prune_old_versions

_PLACED = Allocation.objects.filter(deployment=OuterRef("deployment"), round=OuterRef("round"), current=True)
RULES: list[RetentionRule] = [
    CustomSweepRule(
        model="deployments.Array",
        why="kept for this long after the job array ends, or until its results are downloaded",
        by=prune_old_arrays,
    ),
    CascadeRule(model="deployments.ArrayTask", why="one for each index", parent="deployments.Array"),
    CustomSweepRule(
        model="deployments.Deployment",
        why="deleted this long after it ends, as if by `./dms delete`, once its results are downloaded",
        by=prune_old_deployments,
    ),
    CascadeRule(
        model="deployments.Allocation",
        why="one for each allocation of the ensemble, and each place that it has had",
        parent="deployments.Deployment",
    ),
    MaxCountRule(
        model="deployments.AllocationAttempt",
        why="only the newest attempts of each allocation are kept",
        per="allocation",
        most=NUMBERS.attempts_max,
        only=Q(ended_at__isnull=False),
    ),
    CustomSweepRule(
        model="deployments.ResultsVersion",
        why="results stay until they are downloaded, and then for this long; of a running job, the last two copies",
        by=prune_results_copies,
    ),
    CascadeRule(
        model="deployments.MetricsSummary",
        why="one for each version of results that was compared, until its files are deleted",
        parent="deployments.ResultsVersion",
    ),
    MaxCountRule(
        model="deployments.BidRequest",
        why="the newest bidding rounds of each deployment are kept, and those that set the price of running work",
        per="deployment",
        most=NUMBERS.deployment_rounds_max,
        only=Q(~Exists(_PLACED), deployment__isnull=False),
    ),
    MaxAgeRule(
        model="deployments.BidRequest",
        why="requests of other sites are deleted soon after their bids have expired",
        moment="created_at",
        kept_s=NUMBERS.bid_requests_kept_s,
        only=Q(deployment__isnull=True),
    ),
    MaxCountRule(
        model="deployments.BidRequest",
        why="only the newest bid requests of each site are kept",
        per="site",
        most=NUMBERS.bid_requests_kept_of_site,
        only=Q(deployment__isnull=True),
    ),
    CustomSweepRule(
        model="deployments.Version",
        why="the newest versions of each deployment, and those that an instance, an update or a rollback needs",
        by=prune_old_versions,
    ),
    CascadeRule(
        model="deployments.Update", why="at most one for each version", parent="deployments.Deployment"
    ),
    CascadeRule(
        model="deployments.Part",
        why="one for each other site whose bids have won",
        parent="deployments.Deployment",
    ),
    CascadeRule(
        model="deployments.Sharing",
        why="one for each person with whom the owner shares a deployment",
        parent="deployments.Deployment",
    ),
    CascadeRule(
        model="deployments.Job",
        why="one for each deployment that another site orchestrates",
        parent="deployments.Deployment",
    ),
    CascadeRule(
        model="deployments.Bid",
        why="one for each node and ensemble node of a bid request",
        parent="deployments.BidRequest",
    ),
    MaxCountRule(
        model="deployments.DeploymentEvent",
        why="the newest events of each timeline are kept until the deployment is deleted",
        per="deployment",
        most=NUMBERS.deployment_events_max,
    ),
    # This counts samples, so it comes before the rule that deletes them.
    CustomSweepRule(
        model="deployments.UsageHour",
        why="hourly usage per deployment and node",
        by=roll_up_usage,
    ),
    MaxAgeRule(
        model="deployments.Sleep",
        why="one row per node each time a deployment sleeps, kept for this long after the sleep ends",
        moment="ended_at",
        kept_s=NUMBERS.event_retention_s,
    ),
    MaxAgeRule(
        model="deployments.TrafficHour",
        why="hourly traffic per service and token",
        moment="hour",
        kept_s=NUMBERS.allocation_samples_kept_s,
    ),
    CustomSweepRule(
        model="deployments.AllocationSample",
        why="all samples are kept for the first period, and one every few minutes for the second",
        by=prune_allocation_samples,
    ),
    CustomSweepRule(
        model="deployments.Allocation",
        why="only the newest replaced instances of each allocation are kept",
        by=prune_replaced_instances,
    ),
    CustomSweepRule(
        model="deployments.ExecSession",
        why="unused tickets are deleted within minutes, ended sessions after some months",
        by=prune_exec_sessions,
    ),
    MaxCountRule(
        model="deployments.ExecSession",
        why="only the newest sessions of each allocation are kept",
        per="allocation",
        most=NUMBERS.exec_sessions_kept,
        only=Q(ended_at__isnull=False),
    ),
    CascadeRule(
        model="deployments.SshLogin",
        why="one for each person, token and user, while the attempt runs",
        parent="deployments.Allocation",
    ),
    CascadeRule(
        model="deployments.JobShell",
        why="at most one for each ended job, until the job has the results of its shell",
        parent="deployments.Deployment",
    ),
    KeepForeverRule(
        model="deployments.WebAddress",
        why="one for each opened port; its host name is never given to another person, because browsers "
        "keep data for it",
    ),
    CustomSweepRule(
        model="deployments.Visit",
        why="unused tickets are deleted within minutes, visits two weeks after they began",
        by=prune_visits,
    ),
    CustomSweepRule(
        model="deployments.ServiceToken", why="they are deleted when they expire", by=prune_service_tokens
    ),
    CascadeRule(
        model="deployments.Hook", why="at most one for each deployment", parent="deployments.Deployment"
    ),
    MaxCountRule(
        model="deployments.HookCall",
        why="only the newest finished calls of each deploy hook are kept",
        per="hook",
        most=NUMBERS.hook_calls_kept,
        only=Q(due_at=None),
    ),
    MaxCountRule(
        model="deployments.HookCall",
        why="only the newest pending calls are kept, because one new version serves them all",
        per="hook",
        most=NUMBERS.hook_calls_kept,
        only=Q(due_at__isnull=False),
    ),
    CascadeRule(
        model="deployments.Subnet", why="at most one for each deployment", parent="deployments.Deployment"
    ),
    CascadeRule(
        model="deployments.Router",
        why="one for each node in a private network, until the deployment ends",
        parent="deployments.Deployment",
    ),
    CascadeRule(
        model="deployments.SubnetClient",
        why="one for each connected computer, while its person may use the deployment",
        parent="deployments.Deployment",
    ),
    MaxAgeRule(
        model="deployments.Transfer",
        why="one row per volume transfer, kept for this long after it ends",
        moment="changed_at",
        kept_s=NUMBERS.event_retention_s,
        only=~Q(state__in=sorted(TRANSFER_OPEN)),
    ),
    KeepForeverRule(
        model="deployments.Dataset", why="one for each name under which a person has published a volume"
    ),
    KeepForeverRule(
        model="deployments.DatasetVersion",
        why="at most `DMS_DATASET_VERSIONS_MAX` per dataset, until they are withdrawn",
    ),
    KeepForeverRule(
        model="deployments.DatasetCopy",
        why="one for each machine that has a dataset version; deleted with the version",
    ),
    KeepForeverRule(
        model="deployments.Wait",
        why="a few for each deployment or job array that has waited; deleted with it",
    ),
    KeepForeverRule(
        model="deployments.VolumeBackup", why="at most one for each volume; deleted with the volume"
    ),
    CustomSweepRule(
        model="node.Volume",
        why="an incomplete volume copy is deleted this long after its site last worked on it",
        by=prune_incoming_copies,
    ),
    KeepForeverRule(
        model="deployments.Schedule",
        why="at most `DMS_SCHEDULES_MAX_COUNT` per person, plus the running hours of services",
    ),
    CascadeRule(
        model="deployments.ScheduleRun",
        why="each new run deletes those before the newest `schedule_runs_kept`",
        parent="deployments.Schedule",
    ),
    KeepForeverRule(
        model="deployments.QueueGroup", why="one for each person and team that has used the site"
    ),
    KeepForeverRule(model="deployments.PriceLimit", why="one for each person who has set a limit"),
    KeepForeverRule(
        model="deployments.Budget",
        why="one for each person or team and currency that an operator has limited",
    ),
    CustomSweepRule(
        model="deployments.Charge",
        why="the cost record of one run of an instance for or on another site",
        by=prune_charges,
    ),
    MaxAgeRule(
        model="deployments.Contract",
        why="signed contracts are kept forever, and proposals for this long after they end",
        moment="ends_at",
        kept_s=NUMBERS.event_retention_s,
        only=Q(signed=False),
    ),
    KeepForeverRule(
        model="deployments.Statement",
        why="kept for ever on purpose: about one for each site, direction and month",
    ),
    KeepForeverRule(
        model="deployments.AcceptedSite", why="one for each person and each site that they accept"
    ),
    KeepForeverRule(
        model="deployments.OwnMachinesRule",
        why="one for each person or team that restricts its work to the site's own machines",
    ),
    KeepForeverRule(
        model="deployments.LendingPause", why="at most one for the site, each machine and each GPU"
    ),
    KeepForeverRule(model="deployments.Quota", why="one for each person with their own limit"),
    KeepForeverRule(model="deployments.VmImage", why="at most `DMS_VM_IMAGES_MAX_COUNT`"),
    KeepForeverRule(model="deployments.Secret", why="at most `DMS_SECRETS_MAX_COUNT` per person or team"),
    CascadeRule(
        model="deployments.AllocationSecrets",
        why="one for each allocation that has had secrets",
        parent="deployments.Allocation",
    ),
    KeepForeverRule(
        model="deployments.AllocationTombstone",
        why="kept for ever on purpose: under 1 KiB for each allocation that was started and deleted",
    ),
]
