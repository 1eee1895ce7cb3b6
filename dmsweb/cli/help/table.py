"""The table of verbs, the nouns that gather them, and those that `--help` teaches."""

from dataclasses import dataclass
from typing import Final

# Each verb with its module below `dmsweb.cli`. Every one works without its noun, too.
COMMANDS: Final = {
    "accept-site": "accounts.consent:accept_site",
    "actor": "rights.actor:actor",
    "allow": "node.allow:allow",
    "apply": "change.apply:apply",
    "array": "array.verbs:array",
    "ask-above": "accounts.price:ask_above",
    "autostart": "launch.service:autostart",
    "backup": "launch.backup:backup",
    "backups": "launch.backups:backups",
    "behaviors": "rights.actor:behaviors",
    "bench": "launch.site:bench",
    "benchmark": "node.capability:benchmark",
    "budget": "cost.budget:budget",
    "cancel": "deployment.control:cancel",
    "cap": "rights.caps:cap",
    "capability": "node.capability:capability",
    "compare": "deployment.compare:compare",
    "completion": "launch.completion:completion",
    "compose": "familiar.compose:compose",
    "connect": "port.connect:connect",
    "connection": "node.connection:connection",
    "contract": "cost.contract:contract",
    "cp": "files.copy:copy",
    "delete": "deployment.control:delete",
    "demo": "launch.demo:demo",
    "deploy": "deployment.deploy:deploy",
    "disconnect": "port.connect:disconnect",
    "doctor": "launch.site:doctor",
    "down": "launch.site:down",
    "drain": "deployment.plan:drain",
    "exec": "deployment.execute:execute",
    "firewall": "node.firewall:firewall",
    "forward": "port.forward:forward",
    "get": "deployment.lists:get",
    "hand-over": "node.hosts:hand_over",
    "hardware": "node.machine:hardware",
    "help": "familiar.verbs:help_",
    "history": "change.versions:history",
    "hook": "change.hook:hook",
    "hosts": "node.hosts:hosts",
    "image": "deployment.image:image",
    "images": "deployment.image:listing",
    "inspect": "familiar.verbs:inspect",
    "install": "launch.service:install",
    "invite": "node.peers:invite",
    "join": "node.peers:join",
    "key": "rights.keys:key",
    "lending": "node.lending:lending",
    "logger": "node.logger:logger",
    "login": "accounts.login:login",
    "logout": "accounts.login:logout",
    "logs": "log.logs:logs",
    "ls": "deployment.overview:ls",
    "move": "change.move:move",
    "notice": "accounts.notice:notice",
    "offboard": "node.machine:offboard",
    "onboard": "node.machine:onboard",
    "open": "port.open:open_",
    "own-machines": "accounts.consent:own_machines",
    "peers": "node.peers:peers",
    "plan": "deployment.plan:plan",
    "preferences": "node.capability:preferences",
    "promote": "change.versions:promote",
    "prune": "deployment.control:prune",
    "ps": "deployment.services:ps",
    "publish": "port.publish:publish",
    "pull": "deployment.image:pull",
    "queue": "node.queue:queue",
    "registry": "rights.registry:registry",
    "resize": "change.resize:resize",
    "resources": "node.machine:resources",
    "restart": "deployment.control:restart",
    "restore": "launch.backup:restore",
    "rm": "deployment.control:rm",
    "roles": "accounts.role:role",
    "rollback": "change.versions:rollback",
    "run": "run.run:run",
    "scale": "change.scale:scale",
    "service-token": "port.token:service_token",
    "share": "deployment.share:share",
    "show": "deployment.show:show",
    "ssh": "ssh.verbs:ssh",
    "ssh-config": "ssh.verbs:ssh_config",
    "start": "deployment.control:start",
    "stats": "deployment.stats:stats",
    "status": "launch.site:status",
    "stop": "deployment.control:stop",
    "storage": "node.storage:storage",
    "subnet": "port.subnet:subnet",
    "team": "accounts.team:team",
    "template": "node.template:template",
    "test": "launch.site:test",
    "testbed": "launch.testbed:testbed",
    "top": "node.top:top",
    "translate": "deployment.translate:translate_",
    "uninstall": "launch.service:uninstall",
    "up": "launch.site:up",
    "upgrade": "launch.service:upgrade",
    "usage": "node.top:top",
    "validate": "deployment.validate:validate",
    "version": "familiar.verbs:version",
    "vm": "vm.machine:vm",
    "wait": "deployment.wait:wait",
    "worker": "launch.worker:worker",
}
# The client package lacks the code of these commands.
SERVER_COMMANDS: Final = frozenset(
    name
    for name, target in COMMANDS.items()
    if target.startswith("launch.") and name not in ("backups", "completion")
)


@dataclass(frozen=True, slots=True)
class Noun:
    """A word of the sidebar. It has the verbs of the group at the place `own`, and the further `verbs`.

    Alone it runs `default`, which is the verb at the place `listing` if that is given.
    """

    about: str
    verbs: str = ""
    own: str = ""
    default: str = "list"
    listing: str = ""


NOUNS: Final = {
    "deployments": Noun(
        "List deployments, also ended ones. Restart, scale, move, share or publish one.",
        "restart scale resize history rollback promote cancel move hook share publish service-token forward connect "
        "disconnect subnet ssh-config cp stats wait queue get prune plan validate translate array vm",
        listing="deployment.overview:ls",
    ),
    "schedules": Noun("List, run, pause, change or delete schedules.", own="run.schedule:schedule"),
    "volumes": Noun("Fill, sync, copy, back up, publish or delete volumes.", own="volume.verbs:volume"),
    "secrets": Noun(
        "Set, list or delete secrets and logins at registries.", "registry", own="rights.secret:secret"
    ),
    "machines": Noun(
        "List the machines of the pool. Offer one, or pool with another site.",
        "invite join connection peers onboard offboard drain capability preferences allow firewall resources hardware "
        "benchmark image worker hosts hand-over",
        listing="node.pool:machines",
    ),
    "costs": Noun(
        "Show what sites owe each other, and limit what your work may cost.",
        "budget contract ask-above own-machines accept-site",
        own="cost.statement:statement",
        default="month",
    ),
    "people": Noun(
        "Manage accounts, teams, roles and rights.", "team roles cap key", own="accounts.user:user"
    ),
    "activity": Noun("Show who did what, and your notices.", "notice", own="rights.audit:audit"),
    "site": Noun(
        "Show whether the site runs. Stop, install, upgrade, back up or restore it.",
        "status down demo autostart install upgrade uninstall backup backups restore storage template logger logout "
        "completion version",
        default="status",
    ),
}

# The first screen. Its words are the ones that a new user knows.
FEATURED_COMMANDS: Final = {
    "Run your work": {
        "run": "Run a script with its project, or a command in an image.",
        "deploy": "Deploy a compose file, and print its web address.",
        "apply": "Change a deployment to what its file says now.",
        "ps": "List what runs; --all adds what has ended.",
        "show": "Show a deployment: its state, its address, why it waits.",
        "logs": "Print the logs.",
        "compare": "Compare runs by their metrics, and download the best.",
        "open": "Open a service in the browser.",
        "exec": "Run a command or a shell inside a service.",
        "ssh": "Log in to a service with SSH.",
        "stop": "Stop a deployment. Its data stays.",
        "start": "Start it again.",
        "delete": "Delete it; --stop stops it first.",
        "compose": "Use the commands of Docker Compose: up, down, ps, ...",
    },
    "Get machines": {
        "machines": "List your own and lent machines; pool with another site.",
        "up": "Start a site on this machine; dms demo also runs an example.",
        "login": "Use a site on another machine.",
        "doctor": "Check this machine, and show how to fix its problems.",
    },
}
SIDEBAR: Final = "deployments schedules volumes secrets lending costs usage people activity site"
FOR_DEVELOPERS: Final = "behaviors actor test bench testbed"
# Docker's names, each with the command that the help teaches in its place.
ALIASES: Final = {
    "rm": "delete",
    "ls": "deployments list",
    "inspect": "show --json",
    "top": "usage",
    "images": "machines image list",
    "pull": "machines image pull",
}
_TAUGHT_SPELLINGS: Final = {
    **{command: f"{name} {command}" for name, noun in NOUNS.items() for command in noun.verbs.split()},
    **ALIASES,
    "demo": "demo",  # the first screen teaches it beside `up`
}


def spell_command(name: str) -> str:
    """Return a top-level command as the help teaches it: `machines onboard` for `onboard`."""
    return _TAUGHT_SPELLINGS.get(name, name)


def strip_noun(words: list[str]) -> list[str]:
    """Return a command line without its noun if it works so, too: `onboard` for `machines onboard`."""
    name, *rest = words
    if name in NOUNS and rest and rest[0] in NOUNS[name].verbs.split():
        return rest
    return words
