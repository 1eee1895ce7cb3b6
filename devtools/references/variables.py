"""The environment variables that an operator may want to change. All other numbers work, too, but are not listed."""

from __future__ import annotations

from typing import NamedTuple


class Variable(NamedTuple):
    """One row of the reference, in Markdown. A number needs no `default`: it has that of `Numbers`."""

    name: str
    meaning: str
    default: str = ""


V = Variable
GROUPS: dict[str, list[Variable]] = {
    "The site": [
        V("DMS_HOME", "the [folder with all data](../operating/install.md#the-home)", "`~/.dms`"),
        V("DMS_SITE_NAME", "the name of a new site", "the host name"),
        V("DMS_PORT", "the port; 0 chooses a free one and keeps it", "the last one, otherwise 8765"),
        V("DMS_PASSPHRASE", "the passphrase of the keystore", "`secrets/passphrase`"),
        V("DMS_SECRET_KEY", "Django's secret key", "`secrets/django`"),
        V(
            "DMS_WEB_PROCESSES",
            "the [web processes](../operating/processes.md#more-processes) of `./dms up`, up to 64",
        ),
        V("DMS_WORKER_PROCESSES", "its workers, up to 64"),
        V("DMS_READY_TIMEOUT_S", "A start fails after this time without progress."),
        V("DMS_HOME_MIN_FREE_BYTES", "With less free disk, the node takes no new work."),
        V(
            "DMS_STORAGE_ANSWER_S",
            "The [site's storage](../operating/high-availability.md#the-sites-storage) counts as silent after this time.",
        ),
    ],
    "Address and TLS": [
        V(
            "DMS_PUBLIC_URL",
            "the address [behind a proxy](../operating/install.md#behind-a-proxy-with-tls); "
            "`https://` turns on secure cookies, HSTS and redirects",
        ),
        V(
            "DMS_APPS_DOMAIN",
            "the domain below which [services have names](ports-and-domains.md#names-for-services)",
        ),
        V("DMS_ALLOWED_HOSTS", "further host names, separated by commas"),
        V("DMS_TRUSTED_PROXIES", "proxies whose `X-Forwarded-For` the site believes", "`127.0.0.1,::1`"),
        V(
            "DMS_TLS",
            "`self`: listen with the [site's own certificate](../operating/pooling.md#addresses-and-tls)",
        ),
        V("DMS_HSTS_S", "how long browsers insist on https; 0 turns HSTS off", "a year"),
        V("DMS_HSTS_SUBDOMAINS", "`1` extends HSTS to all subdomains, which is hard to undo", "off"),
        V("DMS_HSTS_PRELOAD", "`1` allows preloading, which is hard to undo", "off"),
    ],
    "Database and broker": [
        V(
            "DATABASE_URL",
            "`postgresql://user:password@host:5432/name`; the commands that open the database need it, too: "
            "`up`, `user`, `role`, `team`, `cap`, `audit`, `backup`",
            "SQLite in the home",
        ),
        V(
            "DMS_FAILOVER",
            "`1` makes [leases](../operating/high-availability.md#times) long enough for a failover of the database",
            "`1` under `up` and `worker` with several hosts, or several servers in `DATABASE_URL`",
        ),
        V("REDIS_URL", "another broker; `rediss://..?ssl_ca_certs=FILE` uses TLS", "the site's own Redis"),
        V("DMS_BROKER_LISTEN", "`ADDRESS:PORT` of the own Redis, which gets a password", "a private socket"),
        V("DMS_WORKER_DATABASE_URL", "the database's address for worker nodes", "`DATABASE_URL`"),
        V("DMS_WORKER_REDIS_URL", "the broker's address for worker nodes", "`REDIS_URL`"),
    ],
    "Backups": [
        V("DMS_BACKUP_PROOF_S", "the time between two [proofs](../operating/backup.md#the-proof)"),
        V("DMS_BACKUP_PROOF_BYTES", "A proof restores volumes up to this size together."),
        V("DMS_BACKUP_RECENT_S", "Younger backups stay whatever the keep rules say."),
        V("DMS_BACKUP_LATE_S", "A backup that has not ended so long after its time is overdue."),
        V(
            "DMS_RECOVERY_AGAIN_S",
            "the first pause after a failed [recovery](volume-backups.md#when-a-machine-is-lost)",
        ),
        V("DMS_BACKUP_STEP_S", "the longest time for saving or restoring one volume"),
    ],
    "Mail": [
        V("DMS_EMAIL_HOST", "the SMTP server; without one the site sends no mail"),
        V("DMS_EMAIL_PORT", "its port", "587"),
        V("DMS_EMAIL_USER", "the login there"),
        V("DMS_EMAIL_PASSWORD", "its password"),
        V("DMS_EMAIL_TLS", "`0` turns STARTTLS off", "on"),
        V("DMS_EMAIL_FROM", "the sender", "`dms@` and the site's host"),
    ],
    "Login": [
        V(
            "DMS_OIDC_ISSUER",
            "the address of an [identity provider](../operating/users.md#identity-provider)",
        ),
        V("DMS_OIDC_CLIENT_ID", "the site's id at the provider"),
        V("DMS_OIDC_CLIENT_SECRET", "its secret"),
        V("DMS_OIDC_NAME", "the provider's name on the login page", "single sign-on"),
        V("DMS_OIDC_SCOPE", "Some providers send groups only for one more word.", "`openid profile email`"),
        V("DMS_OIDC_GROUPS", "[roles and teams by group](../operating/users.md#groups-of-the-provider)"),
        V("DMS_OIDC_GROUPS_CLAIM", "the claim with the groups", "`groups`"),
        V(
            "DMS_OIDC_OMITS_EMPTY_GROUPS",
            "`1`: the provider omits the claim of a person without groups",
            "off",
        ),
        V("DMS_OIDC_LOGIN_MAX_S", "how long a login through the provider lasts"),
        V("DMS_API_TOKEN_LIFETIME_S", "the usual life of an API token"),
        V("DMS_API_TOKEN_LIFETIME_MAX_S", "the longest one"),
        V("DMS_LOGINS_PER_MINUTE_OF_ADDRESS", "Raise it if a whole class shares one IP address."),
    ],
    "Workloads": [
        V(
            "DOCKER_HOST",
            "the [container engine](../operating/container-engines.md)",
            "`/var/run/docker.sock`",
        ),
        V("DMS_REGISTRY_LOGIN_FOR_PEERS", "`1`: work of other sites may use your `docker login`", "off"),
        V(
            "DMS_GUEST_REGISTRIES",
            "[private registries](../operating/container-engines.md#images-and-registries) for other sites",
        ),
        V(
            "DMS_FIREWALL",
            "`off`: the node has no [firewall](../operating/firewall.md), and guests reach what the machine reaches",
            "on",
        ),
        V(
            "DMS_DOWNLOAD_HOSTS",
            "private hosts for [downloads](files.md#from-the-web) and webhooks, separated by commas",
        ),
        V("DMS_HOOK_CALLS_BURST", "calls that one [hook](deploy-hooks.md) takes at once"),
        V(
            "DMS_PRIVATE_SUBNETS",
            "the range for the [networks](networking.md#subnets) of deployments",
            "`10.216.0.0/13`",
        ),
        V(
            "DMS_DOCKER_SUBNETS",
            "the range for [subnets that other sites choose](networking.md#which-subnets-a-node-accepts)",
            "`10.213.0.0/16`",
        ),
        V(
            "DMS_PORTS_BIND",
            "the address on which [public ports](../operating/machines.md#ports) listen",
            "all",
        ),
        V(
            "DMS_GPU_ROOT",
            "the folder below which the node looks for the files of GPU drivers; for simulations",
            "/",
        ),
        V(
            "DMS_GEOIP_MMDB",
            "a database with which the node finds its [location](../operating/machines.md#location)",
        ),
        V("DMS_ONBOARD_MAX_PERCENT", "the largest part of a machine that its node may offer"),
        V("DMS_CONTAINER_PIDS_MAX", "processes and threads of a container"),
        V("DMS_DEPLOYMENT_DEADLINE_S", "the usual time in which a deployment must run"),
        V("DMS_IMAGE_BUILD_S", "the longest [build](builds.md) of an image"),
        V("DMS_QUEUE_WAIT_S", "the usual time for which a deployment may wait in the [queue](queue.md)"),
        V("DMS_QUEUE_PATIENCE_S", "After this wait, only short work may pass a queued deployment."),
        V("DMS_GPU_IDLE_S", "The holder of an idle [GPU](gpus.md#idle-gpus) gets a notice after this time."),
        V(
            "DMS_GPU_DESKTOP_BYTES",
            "A [card](gpus.md#states) stays free while other programs use up to so much of it.",
        ),
        V(
            "DMS_GPU_OWNER_PERCENT",
            "From this load of other programs on, a card counts as used by its owner.",
        ),
        V(
            "DMS_SLEEP_CPU_PERCENT",
            "A container that uses so much of a core does not [sleep](autoscaling.md).",
        ),
        V("DMS_VISIT_WAKE_S", "A request waits so long for a service that [wakes](autoscaling.md#waking)."),
        V("DMS_VISIT_HELD_MAX", "So many requests wait for one port that wakes, in each web process."),
        V("DMS_BACKUP_PAUSE_S", "the longest [pause](volume-backups.md#databases) of a service for a backup"),
        V("DMS_EXEC_IDLE_S", "An idle [terminal](ssh.md) ends after this time."),
    ],
    "Sizes": [
        V("DMS_FILES_MAX_BYTES", "one [uploaded](files.md#upload) file or folder"),
        V("DMS_FILES_OF_OWNER_MAX_BYTES", "all uploads of one owner on a node"),
        V("DMS_RESULTS_MAX_BYTES", "the [results](files.md#results) of an allocation"),
        V("DMS_RESULTS_KEPT_MAX_BYTES", "all results on a node"),
        V("DMS_LOG_MAX_BYTES", "the [log](logs.md#what-is-kept) of one attempt"),
        V("DMS_LOG_KEPT_MAX_BYTES", "all kept logs on a node"),
        V("DMS_IMAGES_MAX_BYTES", "the container images in use on a node"),
        V("DMS_VM_IMAGES_MAX_BYTES", "the disk images of virtual machines"),
        V("DMS_EXEC_SESSIONS_MAX", "open terminals, one of the [common supplies](limits.md#common-supplies)"),
        V("DMS_OPEN_CONNECTIONS_MAX", "connections to services"),
        V("DMS_LOG_FOLLOWERS_MAX", "followed logs"),
        V("DMS_QUEUE_MAX", "places in the queue"),
        V("DMS_ARRAY_TASKS_MAX", "the tasks of one [array](job-arrays.md)"),
        V("DMS_ARRAY_TASKS_KEPT_MAX", "the tasks in all arrays of a person"),
        V("DMS_ARRAYS_RUNNING_MAX", "the running arrays of a person"),
        V("DMS_SCHEDULES_MAX_COUNT", "the schedules of one person"),
        V("DMS_SCHEDULE_EVERY_MIN_S", "the shortest interval of a schedule"),
    ],
    "Notices": [
        V(
            "DMS_APPRISE_SCHEMES",
            "the [schemes of Apprise](notifications.md#apprise) that members may use",
            "none",
        ),
        V("DMS_NOTICE_TIMEOUT_S", "the time that a receiver has for its answer"),
        V("DMS_NOTICE_RETRY_S", "the first [pause between tries](notifications.md#delivery)"),
        V("DMS_NOTICE_RETRY_MAX_S", "the longest one"),
        V("DMS_NOTICE_PATIENCE_S", "The site gives a delivery up after this time."),
        V(
            "DMS_CERTIFICATE_ANSWER_S",
            "0: do not [read the certificate](notification-types.md#for-an-operator) at the site's address",
        ),
    ],
    "How long data stays": [
        V(
            "DMS_DEPLOYMENT_KEPT_S",
            "[ended deployments](../operating/retention.md); 0: until somebody deletes them",
        ),
        V("DMS_LOG_KEPT_S", "their logs and results"),
        V("DMS_SCHEDULE_RUNS_KEPT", "the runs of a [schedule](schedules.md#runs)"),
        V("DMS_FILES_KEPT_S", "uploads that nothing uses"),
        V("DMS_IMAGE_KEPT_S", "container images that nothing uses"),
        V("DMS_USAGE_KEPT_S", "usage by hour"),
        V("DMS_CHARGES_KEPT_S", "the meter of costs"),
        V("DMS_EVENT_RETENTION_S", "timelines of nodes"),
        V("DMS_AUDIT_KEPT_S", "the [audit log](../operating/monitoring.md#the-audit-log-who-did-what)"),
    ],
    "Other machines and sites": [
        V(
            "DMS_ADVERTISE",
            "the [addresses that other sites get](../operating/pooling.md#addresses-and-tls); `none`: libp2p only. "
            "On a worker node: the address of that machine",
            "the public address, otherwise where the site listens",
        ),
        V("DMS_PEER_CA", "a file with further certificate authorities for other sites"),
        V("DMS_PEER_PLAIN_HTTP", "`1`: allow unencrypted `http://` to other machines", "off"),
        V("DMS_PEER_PROXY_FROM_ENV", "`1`: reach other sites through `HTTPS_PROXY`", "off"),
        V("DMS_BID_WINDOW_S", "the longest wait for bids"),
        V("DMS_NODE_LOST_AFTER_S", "A silent node of this site counts as lost after this time."),
        V(
            "DMS_JOB_ORPHANED_S",
            "Guests are paused when their site is [offline](offline-machines.md) for this time.",
        ),
        V(
            "DMS_JOB_LEASE_S",
            "Work that may move ends when it is cut off for this [time](remote-deployments.md#leases).",
        ),
        V("DMS_PART_LOST_S", "It is placed again after this time, which must be 8 s longer."),
        V(
            "DMS_DEADLINES",
            "`original`: [NuNet's deadlines](remote-deployments.md#after-a-restart-of-the-orchestrator)",
        ),
    ],
    "libp2p": [
        V(
            "DMS_P2P",
            "`on`: start the [host](networking.md#the-network-libp2p-between-sites) with the site; `off`: HTTPS only",
            "when needed",
        ),
        V("DMS_P2P_PORT", "If it is taken, the host chooses another port and keeps it."),
        V(
            "DMS_P2P_LISTEN",
            "addresses such as `/ip4/0.0.0.0/tcp/9000,/ip4/0.0.0.0/udp/9000/quic-v1`",
            "TCP and QUIC at the address of `--bind`",
        ),
        V("DMS_P2P_ANNOUNCE", "the addresses that peers are told", "where it listens, without loopback"),
        V(
            "DMS_P2P_BOOTSTRAP",
            "addresses with `/p2p/` of the first sites to contact; `/dnsaddr/` names work. "
            "`BOOTSTRAP_PEERS` means the same",
        ),
        V("DMS_P2P_MDNS", "`off`: do not look for sites on the local network", "on, except on loopback"),
        V(
            "DMS_P2P_SWARM_KEY",
            "the key of a private network (`/key/swarm/psk/1.0.0/`, base16), which uses TCP only",
            "`secrets/swarm.key`",
        ),
        V("DMS_P2P_RELAY", "`off`: do not relay for others", "on"),
    ],
    "The site's own logs": [
        V("DMS_LOG_LEVEL", "the [level](../operating/monitoring.md) at the start", "`INFO`"),
        V("DMS_LOG_FORMAT", "`text` or `json`", "`json` under `./dms up`, otherwise `text`"),
        V("DMS_ACCESS_LOG", "any value: log every request", "off"),
    ],
    "The command line": [
        V("DMS_URL", "`--url` of every command", "the local site"),
        V("DMS_TOKEN", "`--token` of every command", "that of the local site"),
        V("DMS_IMPORT_PASSPHRASE", "the passphrase of a file for `./dms key import`", "the command asks"),
        V(
            "DMS_LEDGER_CLI",
            "the program of a [wallet](../operating/capabilities.md#hardware-wallets)",
            "`ledger-cli`",
        ),
    ],
}
