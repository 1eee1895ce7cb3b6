"""The entry point of the command line, with the table of its verbs.

A verb's module is imported only when the verb runs, so that `--help` and each verb start fast.
"""

from __future__ import annotations

import gc
import importlib
import io
import os
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NoReturn

import click

from capabilities.rules.garbage_collection import ROUNDS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.output import EXIT_DONE, EXIT_FAILED, EXIT_TIMED_OUT, EXIT_USAGE
from dmsweb.cli.common.session import Session, Verbs, add_output, apply, common_options

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

VERBS: dict[str, tuple[str, str]] = {
    "up": ("dmsweb.cli.launch.site:up", "Start the site and keep it running."),
    "down": ("dmsweb.cli.launch.site:down", "Stop the site."),
    "worker": (
        "dmsweb.cli.launch.worker:worker",
        "Make this machine a worker node of a site on another machine.",
    ),
    "install": (
        "dmsweb.cli.launch.service:install",
        "Install the site, or a further machine of it, as a systemd service.",
    ),
    "upgrade": ("dmsweb.cli.launch.service:upgrade", "Bring the service to the release of this command."),
    "uninstall": ("dmsweb.cli.launch.service:uninstall", "Remove the service; --purge deletes its data."),
    "status": ("dmsweb.cli.launch.site:status", "Show whether the site runs, and its processes."),
    "doctor": (
        "dmsweb.cli.launch.site:doctor",
        "Check what this machine lacks, what that costs, how to fix it.",
    ),
    "demo": ("dmsweb.cli.launch.demo:demo", "Start a site, deploy an example and show the result."),
    "completion": (
        "dmsweb.cli.launch.completion:completion",
        "Print a script with which bash, zsh or fish completes commands.",
    ),
    "test": ("dmsweb.cli.launch.site:test", "Run the tests."),
    "bench": ("dmsweb.cli.launch.site:bench", "Run the benchmarks and compare them with reference figures."),
    "onboard": ("dmsweb.cli.node.machine:onboard", "Offer a part of this machine, or change the offer."),
    "offboard": (
        "dmsweb.cli.node.machine:offboard",
        "Withdraw this machine's offer; refused while work runs.",
    ),
    "drain": ("dmsweb.cli.deployment.plan:drain", "Take no new work; --off takes work again."),
    "resources": (
        "dmsweb.cli.node.machine:resources",
        "Show onboarded, committed, allocated and free resources.",
    ),
    "hardware": ("dmsweb.cli.node.machine:hardware", "Show this machine's hardware and its current use."),
    "benchmark": ("dmsweb.cli.node.capability:benchmark", "Measure how fast this machine is."),
    "preferences": (
        "dmsweb.cli.node.capability:preferences",
        "Show which work this node accepts; --set changes it.",
    ),
    "capability": (
        "dmsweb.cli.node.capability:capability",
        "Show what this machine offers; --name, --price and --location set it.",
    ),
    "allow": ("dmsweb.cli.node.allow:allow", "Allow workloads special permissions, and say for whom."),
    "firewall": ("dmsweb.cli.node.firewall:firewall", "Show and set what the workloads on a node can reach."),
    "validate": (
        "dmsweb.cli.deployment.validate:validate",
        "Check an ensemble or a compose file; needs no running site.",
    ),
    "translate": (
        "dmsweb.cli.deployment.translate:translate_",
        "Convert a compose file to an ensemble; needs no running site.",
    ),
    "plan": ("dmsweb.cli.deployment.plan:plan", "Show where an ensemble would run now, or why it cannot."),
    "run": (
        "dmsweb.cli.run.run:run",
        "Run one command, show its log and return its exit code.",
    ),
    "array": (
        "dmsweb.cli.array.verbs:array",
        "Follow arrays of tasks, fetch their results, run failed ones again.",
    ),
    "schedule": ("dmsweb.cli.run.schedule:schedule", "List, run, pause, change or delete schedules."),
    "deploy": ("dmsweb.cli.deployment.deploy:deploy", "Deploy an ensemble."),
    "apply": ("dmsweb.cli.change.apply:apply", "Create a deployment, or change it to its next version."),
    "history": ("dmsweb.cli.change.versions:history", "List the versions of a deployment, or compare two."),
    "rollback": ("dmsweb.cli.change.versions:rollback", "Go back to an earlier version."),
    "scale": ("dmsweb.cli.change.scale:scale", "Give services other numbers of copies."),
    "hook": ("dmsweb.cli.change.hook:hook", "Apply a deployment again when a secret address is called."),
    "promote": ("dmsweb.cli.change.versions:promote", "Let an update go on beyond its canaries."),
    "move": ("dmsweb.cli.change.move:move", "Move a deployment with its volumes to another node or site."),
    "ask-above": (
        "dmsweb.cli.accounts.price:ask_above",
        "Set the price above which you are asked before something is deployed.",
    ),
    "own-machines": (
        "dmsweb.cli.accounts.consent:own_machines",
        "Keep your work, or a team's, on this site.",
    ),
    "accept-site": (
        "dmsweb.cli.accounts.consent:accept_site",
        "Let a site run the work that you start from pages.",
    ),
    "lending": (
        "dmsweb.cli.node.lending:lending",
        "Show what runs here for other sites; pause or resume that.",
    ),
    "statement": (
        "dmsweb.cli.cost.statement:statement",
        "Show what sites owe each other; sign, pay and verify that.",
    ),
    "contract": (
        "dmsweb.cli.cost.contract:contract",
        "Propose, accept, list or end contracts with other sites.",
    ),
    "budget": ("dmsweb.cli.cost.budget:budget", "Show or limit what people and teams spend on other sites."),
    "get": ("dmsweb.cli.deployment.lists:get", "List deployments, allocations, nodes, bids or events."),
    "ps": ("dmsweb.cli.deployment.services:ps", "List what runs, or the services of a deployment."),
    "ls": ("dmsweb.cli.deployment.overview:ls", "List the newest deployments, also ended ones."),
    "inspect": ("dmsweb.cli.familiar.verbs:inspect", "Print everything about deployments as JSON."),
    "wait": ("dmsweb.cli.familiar.verbs:wait", "Wait for the end of deployments; print their exit codes."),
    "rm": ("dmsweb.cli.deployment.control:rm", "Delete deployments; -f stops them first."),
    "images": ("dmsweb.cli.deployment.image:listing", "List container images."),
    "pull": ("dmsweb.cli.deployment.image:pull", "Pull an image in advance."),
    "compose": (
        "dmsweb.cli.familiar.compose:compose",
        "Use the verbs of Docker Compose: up, down, ps, logs.",
    ),
    "version": ("dmsweb.cli.familiar.verbs:version", "Print the release of this command and of the site."),
    "help": ("dmsweb.cli.familiar.verbs:help_", "Explain a verb."),
    "show": ("dmsweb.cli.deployment.show:show", "Show everything about one deployment."),
    "logs": ("dmsweb.cli.log.logs:logs", "Print the logs of a deployment's services."),
    "exec": ("dmsweb.cli.deployment.execute:execute", "Run a command inside a running allocation."),
    "cp": ("dmsweb.cli.files.copy:copy", "Copy files from or to an allocation."),
    "open": ("dmsweb.cli.port.open:open_", "Open a service in the browser."),
    "publish": ("dmsweb.cli.port.publish:publish", "Choose who may open a service in a browser."),
    "connect": (
        "dmsweb.cli.port.connect:connect",
        "Print a WireGuard configuration with which this computer joins a deployment's network.",
    ),
    "disconnect": ("dmsweb.cli.port.connect:disconnect", "Take a computer out of a deployment's network."),
    "subnet": (
        "dmsweb.cli.port.subnet:subnet",
        "Show a deployment's private network: names, machines, and the ways between them.",
    ),
    "service-token": (
        "dmsweb.cli.port.token:service_token",
        "Create, list or revoke tokens with which programs reach a service.",
    ),
    "share": ("dmsweb.cli.deployment.share:share", "Let a person or a team see, use or manage a deployment."),
    "forward": (
        "dmsweb.cli.port.forward:forward",
        "Make a port of an allocation a port of this machine.",
    ),
    "stats": (
        "dmsweb.cli.deployment.stats:stats",
        "Show the CPU, memory, network, disk and GPU use of allocations.",
    ),
    "top": ("dmsweb.cli.node.top:top", "Show who uses and holds which resources."),
    "cancel": (
        "dmsweb.cli.deployment.control:cancel",
        "Cancel an update, or else end a deployment in any phase.",
    ),
    "shutdown": ("dmsweb.cli.deployment.control:shutdown", "Stop a deployment; its logs and timeline stay."),
    "restart": ("dmsweb.cli.deployment.control:restart", "Restart a deployment, or some of its services."),
    "stop": ("dmsweb.cli.deployment.control:stop", "Stop a deployment, or some of its services."),
    "start": ("dmsweb.cli.deployment.control:start", "Start a stopped or failed deployment again."),
    "delete": (
        "dmsweb.cli.deployment.control:delete",
        "Delete a deployment; --stop --volumes leaves nothing.",
    ),
    "prune": (
        "dmsweb.cli.deployment.control:prune",
        "Delete all ended deployments, or those ended before a time.",
    ),
    "queue": (
        "dmsweb.cli.node.queue:queue",
        "Show who waits in which order and why, or set weights.",
    ),
    "volume": ("dmsweb.cli.files.volume_backups:volume", "List, copy, back up, restore or delete volumes."),
    "notice": ("dmsweb.cli.accounts.notice:notice", "List your notices; choose what reaches you, and where."),
    "secret": (
        "dmsweb.cli.rights.secret:secret",
        "Set, list or delete secrets, which containers get when they start.",
    ),
    "image": (
        "dmsweb.cli.deployment.image:image",
        "List container images and their sizes, pull one in advance, or delete one.",
    ),
    "vm": (
        "dmsweb.cli.vm.machine:vm",
        "Start, list and stop virtual machines, and keep images for them.",
    ),
    "template": ("dmsweb.cli.node.template:template", "Add templates for new deployments from Git."),
    "registry": (
        "dmsweb.cli.rights.registry:registry",
        "Log in at image registries, so that your deployments can use private images.",
    ),
    "behaviors": (
        "dmsweb.cli.rights.actor:behaviors",
        "List every behavior with the schemas of its messages.",
    ),
    "actor": ("dmsweb.cli.rights.actor:actor", "Invoke behaviors and send messages."),
    "peers": ("dmsweb.cli.node.peers:peers", "Show and manage other sites: list, connect, ping, block, end."),
    "invite": ("dmsweb.cli.node.peers:invite", "Create a link with which another site joins this one."),
    "join": ("dmsweb.cli.node.peers:join", "Join the site that created a link."),
    "testbed": (
        "dmsweb.cli.launch.testbed:testbed",
        "Run real sites in namespaces of this machine; needs root.",
    ),
    "logger": (
        "dmsweb.cli.node.logger:logger",
        "Show or change how the node logs and where it sends lines and traces.",
    ),
    "backup": ("dmsweb.cli.launch.backup:backup", "Save the site as one file, even while it runs."),
    "backups": ("dmsweb.cli.launch.backups:backups", "Back up the site and its volumes on a schedule."),
    "restore": ("dmsweb.cli.launch.backup:restore", "Restore a saved site into an empty home."),
    "key": (
        "dmsweb.cli.rights.keys:key",
        "Manage keys, also on a hardware wallet; needs no running site.",
    ),
    "cap": ("dmsweb.cli.rights.caps:cap", "Grant, revoke and explain capabilities; manage contexts."),
    "audit": ("dmsweb.cli.rights.audit:audit", "Show who did what, and check that the log is unaltered."),
    "role": ("dmsweb.cli.accounts.role:role", "List, add and remove roles: named sets of capabilities."),
    "team": ("dmsweb.cli.accounts.team:team", "Manage organisations, their teams and members."),
    "login": (
        "dmsweb.cli.accounts.login:login",
        "Log in to a site on another machine; every command then works there.",
    ),
    "logout": ("dmsweb.cli.accounts.login:logout", "End that login."),
    "user": ("dmsweb.cli.accounts.user:user", "Manage accounts, their roles, quotas and API tokens."),
}

# The sections of `--help`, with the verbs of each.
SECTIONS = {
    "Start": "up down status doctor demo install upgrade uninstall backup backups restore completion version help",
    "Deploy": "run deploy array schedule compose plan ask-above validate translate vm",
    "Change": "apply history rollback scale promote move hook",
    "Look": "ps ls get show inspect logs wait stats subnet top queue notice",
    "Control": "stop start restart share cancel shutdown delete rm prune",
    "Use what runs": "exec cp open publish service-token forward connect disconnect",
    "Keep": "volume image images pull secret registry template",
    "This machine": "onboard offboard drain resources hardware benchmark capability preferences allow firewall "
    "worker logger",
    "Other sites": "invite join peers lending own-machines accept-site statement contract budget",
    "People and rights": "login logout user role team cap key audit",
    "Build on it": "behaviors actor test bench testbed",
}


class LazyGroup(Verbs):
    """A group that lists its commands from a table and imports a command's module when the command is called."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(VERBS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return the command, or None if no command has that name."""
        entry = VERBS.get(cmd_name)
        if entry is None:
            return None
        module, _, attribute = entry[0].partition(":")
        command = getattr(importlib.import_module(module), attribute)
        assert isinstance(command, click.Command)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Return the command. Docker has its verbs also behind the word `container`."""
        if args[:1] == ["container"] and args[1:]:
            args = ["ps" if args[1] in ("ls", "list") else args[1], *args[2:]]
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the verbs from the table without importing their modules."""
        wide = max(map(len, VERBS))
        for title, names in SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(wide), VERBS[name][1]) for name in names.split()])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Complete a verb from the table; click would import every module."""
        from click.shell_completion import CompletionItem

        found = [
            CompletionItem(name, help=text)
            for name, (_, text) in VERBS.items()
            if name.startswith(incomplete)
        ]
        return found + click.Command.shell_complete(self, ctx, incomplete)


def _version(ctx: click.Context, option: click.Parameter, wanted: bool) -> None:
    if wanted:
        from capabilities.rules.version import version

        click.echo(version())
        ctx.exit()


@click.group(cls=LazyGroup, help="Pool machines without a central owner, and run workloads on them.")
@common_options
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_version,
    help="Print the version and exit.",
)
@click.pass_context
def cli(ctx: click.Context, /, **options: Any) -> None:
    """Apply the global options that stand before the verb."""
    session = ctx.ensure_object(Session)
    apply(session, options)


add_output(cli)


def run(arguments: Sequence[str]) -> int:
    """Run the command line, print any refusal or usage error, and return the exit code."""
    session = Session(url=os.environ.get("DMS_URL", ""), token=os.environ.get("DMS_TOKEN", ""))
    _remember_interrupts(session)
    try:
        # Outside its standalone mode, click returns the code of `session.exit`, or the verb's own result, None.
        code = cli.main(list(arguments), prog_name="dms", standalone_mode=False, obj=session)
    except click.exceptions.NoArgsIsHelpError as fault:
        session.output.log(fault.format_message())
        return EXIT_USAGE
    except click.UsageError as fault:
        return _usage(session, arguments, fault)
    except (click.Abort, KeyboardInterrupt):
        session.output.log("interrupted")
        return 130
    except Refusal as refusal:
        return _refused(session, refusal)
    except BrokenPipeError:
        # The reader has closed the pipe (`| head`). Flushing the buffer at exit must not raise again.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return EXIT_FAILED
    except Exception as error:  # noqa: BLE001 - every error of a verb ends as a readable refusal
        from dmsweb.cli.common.faults import unexpected

        return _refused(session, unexpected(error, session.home))
    return code if isinstance(code, int) else EXIT_DONE


def _refused(session: Session, refusal: Refusal) -> int:
    document = refusal.problem()
    trace = document.pop("trace", "")
    if session.json:
        session.output.json(document)
    if trace:
        session.output.log(trace.rstrip())
    session.output.problem(document)
    return EXIT_TIMED_OUT if refusal.code == "timed_out" else EXIT_FAILED


def _usage(session: Session, arguments: Sequence[str], fault: click.UsageError) -> int:
    hint = f"see `{fault.ctx.command_path} --help`" if fault.ctx else "see `dms --help`"
    detail = fault.format_message()
    if isinstance(fault, click.NoSuchOption) and fault.ctx:
        from dmsweb.cli.familiar.hints import INSTEAD

        typed = f"{fault.ctx.command_path} {fault.option_name}".removeprefix("dms ")
        detail = f"no option {fault.option_name}; {INSTEAD[typed]}" if typed in INSTEAD else detail
    document = {
        "type": "urn:dms:problem:usage",
        "title": "wrong usage",
        "status": 400,
        "detail": detail,
        "hint": hint,
    }
    if session.json or "--json" in arguments:
        session.output.json(document)
    session.output.problem(document)
    return EXIT_USAGE


def _remember_interrupts(session: Session) -> None:
    def interrupt(number: int, frame: object) -> None:
        session.interrupted = True
        raise KeyboardInterrupt

    # A caller may have installed a handler of its own or ignored Ctrl-C; and only the main thread may set one.
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        with suppress(ValueError):
            signal.signal(signal.SIGINT, interrupt)


def main() -> NoReturn:
    """Run the command line with the arguments of the process, then exit."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            # A name with a letter that the locale lacks must not end the command: a question mark replaces it.
            stream.reconfigure(errors="replace")
    gc.set_threshold(*ROUNDS)
    code = run(sys.argv[1:])
    gc.freeze()  # Python would search all loaded modules for garbage before it ends
    raise SystemExit(code)
