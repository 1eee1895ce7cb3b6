"""The models of this app, in one module per topic. All other code imports them from here."""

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
from deployments.models.array import Array, ArrayTask
from deployments.models.bids import Bid, BidRequest
from deployments.models.chain import Wait
from deployments.models.clients import SubnetClient
from deployments.models.consent import AcceptedSite, LendingPause, OwnMachinesRule
from deployments.models.cost import Budget, Charge, Contract, PriceLimit, Statement
from deployments.models.dataset import Dataset, DatasetCopy, DatasetVersion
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
from deployments.models.metrics_summary import MetricsSummary
from deployments.models.open import Access, ServiceToken, Visit, WebAddress
from deployments.models.queue import QueueGroup, Schedule, ScheduleRun
from deployments.models.quota import Quota
from deployments.models.remote import Job, Part
from deployments.models.results_version import ResultsVersion
from deployments.models.secret import AllocationSecrets, Secret
from deployments.models.sharing import Sharing
from deployments.models.shell import JobShell
from deployments.models.subnet import Router, Subnet
from deployments.models.transfer import Transfer, VolumeBackup
from deployments.models.usage import Sleep, TrafficHour, UsageHour
from deployments.models.version import Hook, HookCall, Update, Version
from deployments.models.vm import VmImage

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
