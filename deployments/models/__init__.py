"""The models of this app, in one module per feature. All other code imports them from here."""

from deployments.models.addresses import Access, ServiceToken, Visit, WebAddress
from deployments.models.allocation import (
    PAUSED_INSTANCE,
    RESTARTING,
    START_REQUESTED,
    STOPPING,
    Allocation,
    AllocationAttempt,
    AllocationSample,
    AllocationTombstone,
)
from deployments.models.arrays import Array, ArrayTask
from deployments.models.backups import VolumeBackup
from deployments.models.bids import Bid, BidRequest
from deployments.models.chains import Wait
from deployments.models.consent import AcceptedSite, OwnMachinesRule
from deployments.models.costs import Budget, Charge, Contract, PriceLimit, Statement
from deployments.models.datasets import Dataset, DatasetCopy, DatasetVersion
from deployments.models.deployment import (
    ARRAY_SERIES_PREFIX,
    ASLEEP,
    EXPECTED_TO_RUN,
    HOLDS_NAME,
    IN_SERVICE,
    LIST_DEFERRED_FIELDS,
    LOCK_ORDER,
    PAUSED,
    RELATED_DEFERRED_FIELDS,
    Deployment,
    DeploymentEvent,
)
from deployments.models.exec import ExecSession, SshLogin
from deployments.models.hooks import Hook, HookCall
from deployments.models.lending import LendingPause
from deployments.models.networks import Router, Subnet, SubnetClient
from deployments.models.queue import QueueGroup
from deployments.models.quotas import Quota
from deployments.models.remote import Job, Part
from deployments.models.results import MetricsSummary, ResultsVersion
from deployments.models.schedules import Schedule, ScheduleRun
from deployments.models.secrets import AllocationSecrets, Secret
from deployments.models.sharing import Sharing
from deployments.models.shells import JobShell
from deployments.models.transfers import Transfer
from deployments.models.updates import Update
from deployments.models.usage import Sleep, TrafficHour, UsageHour
from deployments.models.versions import Version
from deployments.models.vms import VmImage

__all__ = [
    "ASLEEP",
    "RELATED_DEFERRED_FIELDS",
    "EXPECTED_TO_RUN",
    "HOLDS_NAME",
    "PAUSED",
    "IN_SERVICE",
    "Dataset",
    "DatasetCopy",
    "DatasetVersion",
    "Wait",
    "START_REQUESTED",
    "LOCK_ORDER",
    "ARRAY_SERIES_PREFIX",
    "RESTARTING",
    "STOPPING",
    "PAUSED_INSTANCE",
    "LIST_DEFERRED_FIELDS",
    "AcceptedSite",
    "Access",
    "Allocation",
    "AllocationAttempt",
    "AllocationSample",
    "AllocationSecrets",
    "AllocationTombstone",
    "Array",
    "ArrayTask",
    "Bid",
    "BidRequest",
    "Budget",
    "Charge",
    "Contract",
    "Deployment",
    "DeploymentEvent",
    "ExecSession",
    "Hook",
    "HookCall",
    "Job",
    "JobShell",
    "LendingPause",
    "MetricsSummary",
    "OwnMachinesRule",
    "Part",
    "PriceLimit",
    "QueueGroup",
    "Quota",
    "ResultsVersion",
    "Router",
    "Schedule",
    "ScheduleRun",
    "Secret",
    "ServiceToken",
    "Sharing",
    "Sleep",
    "SshLogin",
    "Statement",
    "Subnet",
    "SubnetClient",
    "TrafficHour",
    "Transfer",
    "VolumeBackup",
    "Update",
    "UsageHour",
    "Version",
    "Visit",
    "VmImage",
    "WebAddress",
]
