"""The environment variables that an operator may want to change. All other numbers work, too, but are not listed."""

from typing import NamedTuple


class Variable(NamedTuple):
    """One row of the reference, in Markdown. A number needs no `default`: it has that of `Numbers`."""

    name: str
    meaning: str
    default: str = ""


V = Variable
GROUPS: dict[str, list[Variable]] = {
    "The site": [
        V(
            "DMS_HOME",
            "The [folder with all data](../start/install.md#the-home) of the site.",
            "`~/.dms`",
        ),
        V("DMS_SITE_NAME", "The name of a new site.", "the host name"),
        V(
            "DMS_PORT",
            "The port of the site. `0` chooses a free port and keeps it.",
            "the last port used, otherwise 8765",
        ),
        V("DMS_PASSPHRASE", "The passphrase of the keystore.", "`secrets/passphrase`"),
        V("DMS_SECRET_KEY", "Django's secret key.", "`secrets/django`"),
        V(
            "DMS_WEB_PROCESSES",
            "The number of [web processes](../site/server.md#processes) that `dms up` starts, up to 64.",
        ),
        V("DMS_WORKER_PROCESSES", "The number of workers that `dms up` starts, up to 64."),
        V("DMS_READY_TIMEOUT_S", "Starting the site fails after this time without progress."),
        V(
            "DMS_DISK_RESERVE_BYTES",
            "Jobs that use [free disk](../jobs/gpus-and-sizes.md#free-disk) leave this much free.",
        ),
        V("DMS_HOME_MIN_FREE_BYTES", "A node with less free disk space accepts no new work."),
        V(
            "DMS_STORAGE_ANSWER_S",
            "The timeout for a request to the [site's storage](../site/high-availability.md#shared-storage).",
        ),
    ],
    "Address and TLS": [
        V(
            "DMS_PUBLIC_URL",
            "The site's URL [behind a reverse proxy](../site/server.md#reverse-proxy). An "
            "`https://` URL turns on secure cookies, HSTS and redirects.",
        ),
        V(
            "DMS_APPS_DOMAIN",
            "The domain under which "
            "[services get their host names](../services/addresses-and-ssh.md#wildcard-domain-and-https).",
        ),
        V("DMS_ALLOWED_HOSTS", "Additional host names of the site, separated by commas."),
        V(
            "DMS_TRUSTED_PROXIES",
            "The proxies whose `X-Forwarded-For` header the site trusts.",
            "`127.0.0.1,::1`",
        ),
        V(
            "DMS_TLS",
            "`self` serves HTTPS with the [site's own certificate](../site/server.md#address-and-tls), "
            "and `off` plain HTTP.",
            "as at the last `up`, else `self` if other machines reach the site directly",
        ),
        V("DMS_HSTS_S", "How long browsers insist on HTTPS. `0` turns HSTS off.", "a year"),
        V("DMS_HSTS_SUBDOMAINS", "`1` extends HSTS to all subdomains, which is hard to undo.", "off"),
        V("DMS_HSTS_PRELOAD", "`1` allows HSTS preloading, which is hard to undo.", "off"),
    ],
    "Database and broker": [
        V(
            "DATABASE_URL",
            "A PostgreSQL database: `postgresql://user:password@host:5432/name`. Also set it for the "
            "commands that open the database: `up`, `people` (with `roles`, `team` and `cap`), `activity` "
            "and `site backup`.",
            "SQLite in the home",
        ),
        V(
            "DMS_FAILOVER",
            "`1` makes [leases](../site/high-availability.md#failover-times) long enough for a failover of "
            "the database.",
            "`1` under `up` and `worker` with several hosts, or several servers in `DATABASE_URL`",
        ),
        V(
            "REDIS_URL",
            "An external Redis as the broker. `rediss://..?ssl_ca_certs=FILE` uses TLS.",
            "the site's own Redis",
        ),
        V(
            "DMS_BROKER_LISTEN",
            "The `ADDRESS:PORT` at which the site's own Redis accepts TLS, once a worker node is invited.",
            "a private socket",
        ),
        V("DMS_WORKER_DATABASE_URL", "The database URL that worker nodes use.", "`DATABASE_URL`"),
        V("DMS_WORKER_REDIS_URL", "The broker URL that worker nodes use.", "`REDIS_URL`"),
    ],
    "Backups": [
        V(
            "DMS_BACKUP_PROOF_S",
            "The interval between [restore tests](../site/backup-and-upgrade.md#restore-tests).",
        ),
        V("DMS_BACKUP_PROOF_BYTES", "The total size of the volumes that one restore test restores."),
        V("DMS_BACKUP_RECENT_S", "Backups younger than this are kept, regardless of the retention rules."),
        V(
            "DMS_BACKUP_LATE_S",
            "A backup is overdue if it has not finished this long after its scheduled time.",
        ),
        V(
            "DMS_RECOVERY_AGAIN_S",
            "The delay before the first retry of a failed "
            "[recovery from backups](../site/backup-and-upgrade.md#failover-when-a-machine-is-lost).",
        ),
        V("DMS_BACKUP_STEP_S", "The timeout for backing up or restoring one volume."),
    ],
    "Mail": [
        V("DMS_EMAIL_HOST", "The SMTP server. Without a server, the site sends no mail."),
        V("DMS_EMAIL_PORT", "The port of the SMTP server.", "587"),
        V("DMS_EMAIL_USER", "The SMTP user name."),
        V("DMS_EMAIL_PASSWORD", "The SMTP password."),
        V("DMS_EMAIL_TLS", "`0` turns STARTTLS off.", "on"),
        V("DMS_EMAIL_FROM", "The sender's address.", "`dms@` and the site's host"),
    ],
    "Login and single sign-on": [
        V(
            "DMS_OIDC_ISSUER",
            "The issuer URL of an OpenID Connect provider for "
            "[single sign-on](../site/people.md#single-sign-on).",
        ),
        V("DMS_OIDC_CLIENT_ID", "The site's client ID at the provider."),
        V("DMS_OIDC_CLIENT_SECRET", "The site's client secret."),
        V("DMS_OIDC_NAME", "The provider's name on the login page.", "single sign-on"),
        V(
            "DMS_OIDC_SCOPE",
            "The scopes to request. Some providers send groups only with an additional scope.",
            "`openid profile email`",
        ),
        V(
            "DMS_OIDC_GROUPS",
            "The [mapping of the provider's groups](../site/people.md#map-groups-to-roles-and-teams) to "
            "roles and teams.",
        ),
        V("DMS_OIDC_CLOCK_LEEWAY_S", "How much the clocks of the site and the provider may differ."),
        V("DMS_OIDC_GROUPS_CLAIM", "The claim that contains the groups.", "`groups`"),
        V("DMS_OIDC_LOGIN_MAX_S", "How long a login through the provider lasts."),
        V("DMS_API_TOKEN_LIFETIME_S", "The default lifetime of an API token."),
        V("DMS_API_TOKEN_LIFETIME_MAX_S", "The maximum lifetime of an API token."),
        V(
            "DMS_LOGINS_PER_MINUTE_OF_ADDRESS",
            "Logins per minute from one IP address. Raise it if many people share an address.",
        ),
    ],
    "Workloads": [
        V(
            "DOCKER_HOST",
            "The address of the [container engine](../site/machine-settings.md#container-engines).",
            "`/var/run/docker.sock`",
        ),
        V(
            "DMS_REGISTRY_LOGIN_FOR_PEERS",
            "`1` lets guests pull images with your `docker login`.",
            "off",
        ),
        V(
            "DMS_GUEST_REGISTRIES",
            "The "
            "[registries in your private network](../site/machine-settings.md#images-and-registries) "
            "from which guests may pull.",
        ),
        V(
            "DMS_FIREWALL",
            "`off` disables the node's [firewall](../site/machine-settings.md#the-firewall). Workloads of other sites "
            "then reach everything that the machine reaches.",
            "on",
        ),
        V(
            "DMS_DOWNLOAD_HOSTS",
            "The private hosts that [downloads](../jobs/files-and-results.md#files-in-an-ensemble) and "
            "webhooks may reach, separated "
            "by commas.",
        ),
        V(
            "DMS_HOOK_CALLS_BURST",
            "The number of calls that one "
            "[deploy hook](../services/updates-and-scaling.md#deploy-on-each-push) accepts in a burst.",
        ),
        V(
            "DMS_PRIVATE_SUBNETS",
            "The address range for the [networks](../services/addresses-and-ssh.md#subnets) of deployments.",
            "`10.216.0.0/13`",
        ),
        V(
            "DMS_DOCKER_SUBNETS",
            "The address range for [subnets that guests choose](../services/addresses-and-ssh.md#subnets).",
            "`10.213.0.0/16`",
        ),
        V(
            "DMS_PORT_OWN_FROM",
            "The lowest public port for the site's own users, unless a preference sets it.",
        ),
        V("DMS_PORT_RANGE_FROM", "The lowest public port for guests, unless a preference sets it."),
        V("DMS_PORT_RANGE_TO", "The highest public port, unless a preference sets it."),
        V(
            "DMS_PORTS_BIND",
            "The address on which [public ports](../site/machine-settings.md#ports) listen.",
            "all",
        ),
        V(
            "DMS_GPU_ROOT",
            "The root folder in which the node looks for GPU driver files. It is meant for simulations.",
            "/",
        ),
        V(
            "DMS_GEOIP_MMDB",
            "A GeoIP database from which the node determines its [location](../site/machine-settings.md#the-offer). "
            "Three libp2p peers in different networks must agree on its address. "
            "Behind a VPN, the result is wrong.",
        ),
        V("DMS_ONBOARD_MAX_PERCENT", "The maximum percentage of its resources that a machine may offer."),
        V("DMS_CONTAINER_PIDS_MAX", "The maximum number of processes and threads in a container."),
        V(
            "DMS_DEPLOYMENT_DEADLINE_S",
            "The default time for which [a start](../trust/troubleshooting.md#start-deadlines) may go "
            "without progress.",
        ),
        V("DMS_DOCKER_PULL_TIMEOUT_S", "How long an image pull may go without progress."),
        V("DMS_FILES_LOST_S", "How long fetching an upload, a dataset or a `url` may go without progress."),
        V("DMS_PYTHON_INSTALL_IDLE_S", "How long installing a script's packages may go without progress."),
        V("DMS_PYTHON_INSTALL_MAX_S", "How long installing a script's packages may take in all."),
        V("DMS_ALLOCATION_START_TIMEOUT_S", "How long a sandbox's provisioning scripts may print nothing."),
        V("DMS_TRANSFER_PATIENCE_S", "How long the copy of a volume may go without progress."),
        V(
            "DMS_IMAGE_BUILD_S",
            "The [timeout of an image build](../services/compose-and-apps.md#build-an-image).",
        ),
        V(
            "DMS_QUEUE_WAIT_S",
            "How long a deployment may wait in the [queue](../jobs/gpus-and-sizes.md#the-queue) by default.",
        ),
        V(
            "DMS_QUEUE_PATIENCE_S",
            "Once a deployment has been queued this long, only work that ends within this time may overtake it.",
        ),
        V(
            "DMS_GPU_IDLE_S",
            "A person who holds an [idle GPU](../jobs/gpus-and-sizes.md#idle-gpus) is notified after this time.",
        ),
        V(
            "DMS_GPU_DESKTOP_BYTES",
            "A GPU [counts as free](../jobs/gpus-and-sizes.md#offer-gpus) while other programs use at most "
            "this much of its memory.",
        ),
        V(
            "DMS_GPU_OWNER_PERCENT",
            "A GPU counts as used by its owner when other programs cause at least this load.",
        ),
        V(
            "DMS_SLEEP_CPU_PERCENT",
            "A container that uses this percentage of a core does not "
            "[scale to zero](../services/updates-and-scaling.md#scale-to-zero).",
        ),
        V(
            "DMS_VISIT_WAKE_S",
            "How long a request waits for a sleeping service to "
            "[wake](../services/updates-and-scaling.md#scale-to-zero).",
        ),
        V(
            "DMS_VISIT_HELD_MAX",
            "How many requests may wait for one port of a waking service, per web process.",
        ),
        V(
            "DMS_BACKUP_PAUSE_S",
            "The maximum time for which a backup may "
            "[pause a service](../site/backup-and-upgrade.md#database-backups).",
        ),
        V(
            "DMS_EXEC_IDLE_S",
            "An idle [terminal](../services/addresses-and-ssh.md#run-commands-in-a-container) ends after this time.",
        ),
        V(
            "DMS_JOB_SHELL_LEFT_S",
            "The [shell of an ended job](../jobs/interruptions.md#open-a-shell-after-a-crash) lasts this "
            "long after its last terminal.",
        ),
        V("DMS_JOB_SHELL_IDLE_S", "With an open terminal, it ends after this time without input."),
        V("DMS_JOB_SHELL_MAX_S", "It never runs longer than this."),
    ],
    "Limits": [
        V(
            "DMS_FILES_MAX_BYTES",
            "The size of one [uploaded](../jobs/files-and-results.md#what-travels) file or folder.",
        ),
        V("DMS_FILES_OF_OWNER_MAX_BYTES", "The total size of one owner's uploads on a node."),
        V(
            "DMS_RESULTS_COPY_S",
            "The time between two [copies](../jobs/files-and-results.md#copies-of-a-running-jobs-results) of results. "
            "A laptop reads it for its own copies.",
        ),
        V(
            "DMS_RESULTS_KEPT_MAX_BYTES",
            "The total size of a site's [stored results](../jobs/files-and-results.md#how-long-results-stay).",
        ),
        V("DMS_LOG_MAX_BYTES", "The size of the [log](../site/monitoring.md#logs) of one attempt."),
        V("DMS_LOG_KEPT_MAX_BYTES", "The total size of the stored logs on a node."),
        V("DMS_IMAGES_MAX_BYTES", "The total size of the container images in use on a node."),
        V("DMS_VM_IMAGES_MAX_BYTES", "The total size of the disk images of virtual machines."),
        V(
            "DMS_EXEC_SESSIONS_MAX",
            "The number of open terminals. All people "
            "[share this limit](../trust/limits.md#limits-shared-between-users).",
        ),
        V("DMS_OPEN_CONNECTIONS_MAX", "The number of open connections to services."),
        V("DMS_LOG_FOLLOWERS_MAX", "The number of logs that can be followed at the same time."),
        V("DMS_QUEUE_MAX", "The length of the queue."),
        V(
            "DMS_ARRAY_TASKS_MAX",
            "The number of tasks in one [job array](../jobs/sweeps-and-comparisons.md#job-arrays).",
        ),
        V("DMS_ARRAY_TASKS_KEPT_MAX", "The number of tasks in all job arrays of one person."),
        V("DMS_ARRAYS_RUNNING_MAX", "The number of running job arrays per person."),
        V("DMS_SCHEDULES_MAX_COUNT", "The number of schedules per person."),
        V("DMS_SCHEDULE_EVERY_MIN_S", "The shortest interval of a schedule."),
    ],
    "Notifications": [
        V(
            "DMS_APPRISE_SCHEMES",
            "The [Apprise URL schemes](../site/monitoring.md#apprise) that people other than administrators may use.",
            "none",
        ),
        V("DMS_NOTICE_TIMEOUT_S", "The timeout for the receiver's response."),
        V(
            "DMS_NOTICE_RETRY_S",
            "The delay before the first [retry of a delivery](../site/monitoring.md#notifications).",
        ),
        V("DMS_NOTICE_RETRY_MAX_S", "The maximum delay between retries."),
        V("DMS_NOTICE_PATIENCE_S", "The site stops retrying a delivery after this time."),
        V(
            "DMS_CERTIFICATE_ANSWER_S",
            "The timeout for [checking the certificate](notification-types.md#for-an-operator) at the "
            "site's address. `0` disables that check.",
        ),
    ],
    "Data retention": [
        V(
            "DMS_DEPLOYMENT_KEPT_S",
            "How long [ended deployments](../trust/who-can-read-what.md#what-is-deleted-when) are kept. "
            "`0` keeps them until somebody deletes them.",
        ),
        V("DMS_LOG_KEPT_S", "How long the logs and the downloaded results of ended deployments are kept."),
        V(
            "DMS_SCHEDULE_RUNS_KEPT",
            "How many runs of a [schedule](../jobs/schedules-and-chains.md#runs) are kept.",
        ),
        V("DMS_FILES_KEPT_S", "How long unused uploads are kept."),
        V(
            "DMS_JOB_CACHE_KEPT_S",
            "How long an unused [cache of jobs](../start/run-your-project.md#the-cache) is kept.",
        ),
        V("DMS_IMAGE_KEPT_S", "How long unused container images are kept."),
        V("DMS_USAGE_KEPT_S", "How long hourly usage records are kept."),
        V("DMS_CHARGES_KEPT_S", "How long cost records are kept."),
        V("DMS_EVENT_RETENTION_S", "How long the timelines of nodes are kept."),
        V(
            "DMS_AUDIT_KEPT_S",
            "How long entries of the [audit log](../site/monitoring.md#audit-log) are kept.",
        ),
    ],
    "Other machines and sites": [
        V(
            "DMS_ADVERTISE",
            "The "
            "[addresses at which other sites reach this site](../site/pools-and-costs.md#https-between-sites), "
            "or `none` for libp2p only. On a worker node, it is the address of that machine.",
            "the public address, otherwise where the site listens",
        ),
        V("DMS_PEER_CA", "A file with additional certificate authorities for verifying other sites."),
        V("DMS_PEER_PLAIN_HTTP", "`1` allows unencrypted `http://` to other machines.", "off"),
        V("DMS_PEER_PROXY_FROM_ENV", "`1` connects to other sites through `HTTPS_PROXY`.", "off"),
        V("DMS_BID_WINDOW_S", "The maximum time to wait for bids."),
        V("DMS_NODE_LOST_AFTER_S", "A node of this site counts as lost after this time without a heartbeat."),
        V(
            "DMS_JOB_ORPHANED_S",
            "Workloads of another site are paused when that site has been "
            "[offline](../jobs/interruptions.md#your-site-is-offline) "
            "this long.",
        ),
        V(
            "DMS_JOB_LEASE_S",
            "The [lease](../jobs/interruptions.md#leases) of a workload that may be redeployed. The workload "
            "ends when it is cut off from its site this long.",
        ),
        V(
            "DMS_PART_LOST_S",
            "A workload with a lease is redeployed after this time without contact. The value must exceed "
            "`DMS_JOB_LEASE_S` by at least 8 seconds.",
        ),
        V(
            "DMS_DEADLINES",
            "`original` uses the deadlines of NuNet DMS after a restart of the site: a start gets 60 s to "
            "recover, and running work on silent sites counts as failed after 300 s.",
        ),
    ],
    "Connections between homes": [
        V(
            "DMS_RELAY_URLS",
            "The [relays](../site/pools-and-costs.md#avoid-the-public-relays) that replace the public ones, "
            "separated by commas.",
            "the field in Settings",
        ),
        V(
            "DMS_IROH_PORT",
            "The UDP port of the endpoint. If the default is in use, the site chooses another.",
        ),
        V(
            "DMS_IROH_ANNOUNCE",
            "Outside addresses that a router [forwards](../site/pools-and-costs.md#avoid-the-public-relays) "
            "to the endpoint.",
            "what the relay and the router report",
        ),
    ],
    "libp2p": [
        V(
            "DMS_P2P",
            "`on` starts the [libp2p host](../site/pools-and-costs.md#libp2p) with the site. "
            "`off` never starts it. Setting one of the three variables with addresses also starts it.",
            "when needed",
        ),
        V(
            "DMS_P2P_PORT",
            "The libp2p port. If the port is in use, the site chooses another port and keeps it.",
        ),
        V(
            "DMS_P2P_LISTEN",
            "The addresses to listen on, such as `/ip4/0.0.0.0/tcp/9000,/ip4/0.0.0.0/udp/9000/quic-v1`.",
            "TCP and QUIC at the address of `--bind`",
        ),
        V(
            "DMS_P2P_ANNOUNCE",
            "The addresses that the site announces to its peers.",
            "where it listens, without loopback",
        ),
        V(
            "DMS_P2P_BOOTSTRAP",
            "The addresses of the first sites to contact, each with `/p2p/`. `/dnsaddr/` names work. "
            "`BOOTSTRAP_PEERS` is an alias.",
        ),
        V(
            "DMS_P2P_MDNS",
            "`off` disables the discovery of sites on the local network.",
            "on, except on loopback",
        ),
        V(
            "DMS_P2P_SWARM_KEY",
            "The key of a private network (`/key/swarm/psk/1.0.0/`, base16), which uses TCP only.",
            "`secrets/swarm.key`",
        ),
    ],
    "Logging": [
        V(
            "DMS_LOG_LEVEL",
            "The initial [log level](../site/monitoring.md#the-sites-logs-and-traces).",
            "`INFO`",
        ),
        V("DMS_LOG_FORMAT", "The log format: `text` or `json`.", "`json` under `dms up`, otherwise `text`"),
        V("DMS_ACCESS_LOG", "Set it to any value to log every request.", "off"),
    ],
    "The command line": [
        V("DMS_URL", "The default for `--url`: the site to which commands connect.", "the local site"),
        V(
            "DMS_TOKEN",
            "The default for `--token`: the API token that commands use.",
            "the local site's token",
        ),
        V(
            "DMS_IMPORT_PASSPHRASE",
            "The passphrase of the file for `dms people key import`.",
            "the command asks",
        ),
        V(
            "DMS_LEDGER_CLI",
            "The program that talks to a [hardware wallet](../site/people.md#hardware-wallets).",
            "`ledger-cli`",
        ),
    ],
}
