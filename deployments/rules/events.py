"""The kinds of lines on a deployment's timeline, and limits on how changes are reported."""

from enum import StrEnum

# The longest text that a report of another site may have.
TEXT_MAX = 4_000
# The longest text of a program or a refusal in a field of an event.
FIELD_MAX = 1_000
# A client that waits for live updates reads again after so long without one: it may be lost. The site takes these
# reads as the sign that somebody still watches.
RECHECK_S = 10.0


class EventKind(StrEnum):
    """The subject of a line on the timeline. Programs filter by these values."""

    STATUS = "status"
    NOTICE = "notice"
    BID = "bid"
    COMMIT = "commit"
    QUEUE = "queue"
    ALLOCATION = "allocation"
    PROGRESS = "progress"
    HEALTH = "health"
    RECOVERY = "recovery"
    EXEC = "exec"
    RESULTS = "results"
    PUBLISH = "publish"
    UPDATE = "update"
    SCALE = "scale"
    SHUTDOWN = "shutdown"
    START = "start"  # somebody started an ended deployment again


class News(StrEnum):
    """Marks a line that may be worth a notice to the deployment's owner. `deployments.notices.events` decides."""

    END = "end"
    CRASH = "crash"  # an attempt has failed
    UPDATE = "update"  # an update has failed
    TURN = "turn"  # the deployment has left the queue
    GPU_FAILED = "gpu_failed"  # it needs another card
    EVICTED = "evicted"  # the owners of its machine take that back
    DISPLACED = "displaced"  # its machine is lost, or has ended it
    LIMIT = "limit"  # an allocation is near a limit at which it ends, or leaves its GPUs idle
