"""The notices of a machine about one of its services. The site that manages the service gets them with reports."""

from capabilities.rules.product import DMS
from capabilities.rules.statements import Statement, statement
from deployments.rules.container_rights import RESTRICTIONS_TEXT
from deployments.rules.limit_hints import DISK
from node.allowances.rules import DEFAULT_RIGHTS, PUBLIC_PORTS
from node.machines.rules.quantities import format_byte_size


@statement("service_notice", "{service}: {notice}")
class ServiceNotice(Statement):
    """Puts the name of a service before a sentence that calls it "it"."""

    service: str
    notice: Statement


@statement("image_replaced", "the image that its version ran is gone, so it has what {image} names now")
class ImageReplaced(Statement):
    """A service has got the image that its tag names now."""

    image: str


@statement("default_rights_withdrawn")
class DefaultRightsWithdrawn(Statement):
    """A container starts with tight rights, because its owner has lost an allowance."""

    def describe(self) -> str:
        return f"the allowance {DEFAULT_RIGHTS} is withdrawn: it runs {RESTRICTIONS_TEXT}"


@statement("public_ports_closed")
class PublicPortsClosed(Statement):
    """A guest starts without the allowance to open ports in the machine's network."""

    def describe(self) -> str:
        return (
            "its public ports are closed to other computers: use its web address or forward, "
            f"or ask the machine's owner to run: {DMS} machines allow {PUBLIC_PORTS}"
        )


@statement("pre_stop_hooks_failed", "{error}; attempt {attempt} is stopped all the same")
class PreStopHooksFailed(Statement):
    """A `pre_stop` hook has failed. `error` comes from the executor, with the secrets masked."""

    attempt: int
    error: str


@statement(
    "pre_stop_hooks_not_allowed",
    "its pre_stop hooks did not run, because the allowance privileged is withdrawn; attempt {attempt} is "
    "stopped all the same",
)
class PreStopHooksNotAllowed(Statement):
    """The `pre_stop` hooks need an allowance that their owner has lost."""

    attempt: int


@statement("largest_disk_use")
class LargestDiskUse(Statement):
    """Where a service has written most: in a volume that is mounted at `path`, or in a folder of its own disk."""

    volume: str = ""
    path: str = ""

    def describe(self) -> str:
        if self.volume:
            return f"the volume {self.volume}" + (f" ({self.path})" if self.path else "")
        return f"the folder {self.path} of its own disk" if self.path else "its own disk"


@statement("disk_nearly_full")
class DiskNearlyFull(Statement):
    """A service is near its disk limit.

    `pool` names the shared space that sets the limit, unless the owner has chosen it. `is_run`: it is a job of `run`.
    """

    service: str
    deployment_id: str
    used_bytes: int
    limit_bytes: int
    is_run: bool
    pool: str = ""
    largest_use: LargestDiskUse | None = None

    def describe(self) -> str:
        used, limit = format_byte_size(self.used_bytes), format_byte_size(self.limit_bytes)
        text = f"it has used {used} of the {limit} of disk that it may write"
        if self.pool:
            text += f" within {self.pool}"
        if self.largest_use:
            text += f", most of it in {self.largest_use}"
        hint = f"Delete files that it does not need, or give {self.service} more disk"
        if self.is_run:
            hint = f"Delete files, or reserve more: {DMS} deployments resize {self.deployment_id[:8]} {DISK} SIZE"
        return f"{text}; at the limit it ends. {hint}"


@statement("results_nearly_too_large")
class ResultsNearlyTooLarge(Statement):
    """The results of a job have reached `percent` of what a machine of release 0.7 stores."""

    machine: str
    size_bytes: int
    limit_bytes: int
    percent: int

    def describe(self) -> str:
        return (
            f"its results have {format_byte_size(self.size_bytes)}, and {self.machine} keeps at most "
            f"{format_byte_size(self.limit_bytes)} of them. "
            "Delete old checkpoints, or raise DMS_RESULTS_MAX_BYTES there"
        )


@statement("files_merged", "in '{path}', {conflict}")
class FilesMerged(Statement):
    """The files of a version met files that the service has written, in the volume at `path`."""

    path: str
    conflict: Statement


@statement("changed_file_kept", "{file} is not in this version; it stays, because the service changed it")
class ChangedFileKept(Statement):
    """A version has dropped a file that the service has changed. The name is quoted for display."""

    file: str


@statement(
    "changed_file_renamed", "this version and the service both changed {file}; the service's is now {kept_as}"
)
class ChangedFileRenamed(Statement):
    """A version and the service have both changed a file. The names are quoted for display."""

    file: str
    kept_as: str


@statement("more_files_kept", "{count} more files that the service has written are kept")
class MoreFilesKept(Statement):
    """The conflicts of a merge that get no line of their own."""

    count: int


@statement("files_not_reverted", "{error}; its next start tries again")
class FilesNotReverted(Statement):
    """A running service could not get the files of its own version back."""

    error: str


@statement("volumes_not_rescued", "{service}: {error}")
class VolumesNotRescued(Statement):
    """Files could not be copied out of the container engine's volumes. `error` says where they are."""

    service: str
    error: str
