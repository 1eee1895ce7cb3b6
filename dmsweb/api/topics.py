"""The topics of the REST API, which group the operations of its document and the resources of its root."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Topic:
    """A group of operations. `paths` has the beginnings of their paths below /api/v1/; the longest one counts."""

    name: str
    description: str
    paths: str


TOPICS = (
    Topic(
        "Deployments",
        "Deploy ensembles, follow them, share them, stop them and start them again.",
        "deployments arrays comparison code schedules versions events dms/node/deployment dms/node/template",
    ),
    Topic(
        "Allocations",
        "The workloads of deployments: their logs, usage, files and commands.",
        "allocations tombstones exec-sessions dms/node/allocation dms/node/allocations",
    ),
    Topic(
        "Containers and virtual machines",
        "Single workloads without an ensemble, and the disk images of virtual machines.",
        "dms/node/container dms/node/vm",
    ),
    Topic(
        "Volumes",
        "Folders that outlive the allocations that mount them.",
        "volumes datasets transfers dms/node/volume",
    ),
    Topic(
        "Secrets",
        "Values that containers get at their start. Nobody can read one back.",
        "secrets dms/node/deployment/secret",
    ),
    Topic(
        "Images and uploads",
        "Container images on the nodes, and files that travel with deployments.",
        "images uploads dms/node/image dms/node/deployment/files",
    ),
    Topic(
        "Nodes",
        "The machines of this site and its pool: what they offer, allow and have reserved.",
        "nodes machines node-events reservations ports dms/node dms/allowance dms/firewall",
    ),
    Topic(
        "Bids, queue and quotas",
        "How work finds its place, who waits for one, and how much each person uses.",
        "bids bid-requests dms/node/bids dms/node/queue dms/node/quota dms/node/usage",
    ),
    Topic(
        "Costs",
        "Hours and money between sites, statements, budgets and contracts.",
        "dms/node/cost dms/tokenomics",
    ),
    Topic(
        "People",
        "Accounts, roles, organisations and teams.",
        "people dms/user dms/role dms/organisation dms/team",
    ),
    Topic(
        "Your access",
        "Who you are, your API tokens and computers, and the behaviors that you may invoke.",
        "me tokens login behaviors dms/token dms/computer dms/me",
    ),
    Topic(
        "Notices",
        "Your notices, the channels through which they reach you, and their deliveries.",
        "dms/notice",
    ),
    Topic(
        "Capabilities and audit",
        "Tokens that grant rights, and the log of who did what.",
        "grants audit dms/cap",
    ),
    Topic(
        "Other sites",
        "Peers, invitations, and the work that this site runs for them or on them.",
        "peers peer-events outgoing invitations network-hosts shares jobs dms/node/peers dms/node/graph",
    ),
    Topic(
        "Settings", "The name, address, connections, mail server and login provider of this site.", "dms/site"
    ),
    Topic("Storage", "The place of uploads, datasets, results, logs and templates.", "dms/storage"),
    Topic("Backups", "The repository of this site, its backups and their restore tests.", "dms/backup"),
    Topic(
        "Monitoring",
        "The status, metrics and logging of this site.",
        "dms/node/status dms/node/metrics dms/node/logger",
    ),
    Topic(
        "Protocol between sites",
        "Signed envelopes, and the behaviors that sites invoke on each other.",
        "actor public broadcast dms/deployment dms/ensemble",
    ),
)
OTHER = Topic("Other", "Operations that belong to no topic.", "")


def get_api_topic(path: str) -> Topic:
    """Return the topic of a path below /api/v1/."""
    matches = [
        (len(start), topic)
        for topic in TOPICS
        for start in topic.paths.split()
        if f"{path.strip('/')}/".startswith(f"{start}/")
    ]
    return max(matches, key=lambda pair: pair[0])[1] if matches else OTHER
