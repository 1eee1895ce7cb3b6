"""Old places of modules that the documentation or a warning of an earlier release names: importing one gives the
module at its new place."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import TYPE_CHECKING, Final, cast

if TYPE_CHECKING:
    from importlib.abc import Loader

# The last release in which the old names work.
LAST_RELEASE: Final = "0.7"
MOVED: Final = {
    "capabilities.chains": "capabilities.token.rules.chains",
    "capabilities.context": "capabilities.anchor.rules.context",
    "capabilities.contexts": "capabilities.anchor.contexts",
    "capabilities.custody": "capabilities.key.custody",
    "capabilities.device": "capabilities.key.rules.hardware_wallet",
    "capabilities.gojson": "capabilities.rules.gojson",
    "capabilities.hardware": "capabilities.key.rules.wallet_accounts",
    "capabilities.held": "capabilities.key.rules.agent",
    "capabilities.keys": "capabilities.key.rules.keys",
    "capabilities.keystore": "capabilities.key.rules.keystore",
    "capabilities.membership": "capabilities.people.models",
    "capabilities.numbers": "capabilities.config.numbers",
    "capabilities.numbers_network": "capabilities.config.numbers_network",
    "capabilities.refusal": "capabilities.rules.refusal",
    "capabilities.revocations": "capabilities.token.revocations",
    "capabilities.rules.numbers": "capabilities.config.numbers",
    "capabilities.rules.numbers_network": "capabilities.config.numbers_network",
    "capabilities.scope": "capabilities.token.rules.api_scope",
    "capabilities.sealing": "capabilities.audit.rules",
    "capabilities.tokenform": "capabilities.token.rules.token_format",
    "capabilities.wallets": "capabilities.key.rules.wallet_signatures",
    "deployments.allocation.api": "deployments.entry.api.allocations",
    "deployments.allocation.behaviors": "deployments.entry.behaviors.allocations",
    "deployments.behaviors_allocation": "deployments.entry.behaviors.allocations",
    "deployments.behaviors_bids": "deployments.placement.bids.behaviors",
    "deployments.behaviors_containers": "deployments.operations.container.behaviors",
    "deployments.bids.models": "deployments.models.bids",
    "deployments.confinement": "deployments.rules.confinement",
    "deployments.ensemble": "deployments.spec.ensemble",
    "deployments.ensemble.schema": "deployments.spec.ensemble.schema",
    "deployments.ensemble.load": "deployments.spec.ensemble.text.loader",
    "deployments.exec.models": "deployments.models.exec",
    "deployments.exec_door": "deployments.access.exec.behaviors",
    "deployments.health": "deployments.lifecycle.allocation.rules.health",
    "deployments.lifecycle.container.behaviors": "deployments.operations.container.behaviors",
    "deployments.models_bids": "deployments.models.bids",
    "deployments.models_exec": "deployments.models.exec",
    "deployments.models_shares": "deployments.models.remote",
    "deployments.queue.rules.demand": "deployments.rules.demand",
    "deployments.queueing": "deployments.rules.demand",
    "deployments.recovery": "deployments.lifecycle.allocation.rules.recovery",
    "deployments.remote.models": "deployments.models.remote",
    "deployments.remote.services.conversation": "deployments.remote.services.part_responses",
    "deployments.services.advance": "deployments.engine.advance",
    "deployments.services.bidding": "deployments.placement.bids.services.bidding",
    "deployments.services.conversation": "deployments.remote.services.part_responses",
    "deployments.services.lost_machines": "deployments.lifecycle.nodes.services.loss",
    "deployments.services.recovery": "deployments.lifecycle.allocation.services.recovery",
    "deployments.services.reports": "deployments.remote.services.reports",
    "deployments.services.rounds": "deployments.placement.bids.services.rounds",
    "deployments.spec.ensemble.text.load": "deployments.spec.ensemble.text.loader",
    "deployments.states": "deployments.rules.states",
    "dmsweb.accounts.adapters": "dmsweb.accounts.login.adapters",
    "dmsweb.accounts.oidc": "dmsweb.accounts.openid.adapter",
    "dmsweb.accounts.oidc_claims": "dmsweb.accounts.openid.rules.claims",
    "dmsweb.accounts.tokens": "dmsweb.accounts.token.services",
    "dmsweb.cli.client": "dmsweb.client.transport",
    "dmsweb.joined_machine": "dmsweb.setup.worker_node",
    "dmsweb.pages.security": "dmsweb.middleware",
    "dmsweb.pages.terminal": "dmsweb.sockets.terminal",
    "dmsweb.prepare": "dmsweb.setup.prepare",
    "node.actor": "node.actors.actor",
    "node.behaviors.cap": "node.cap.behaviors.tokens",
    "node.behaviors.capability": "node.capability.behaviors",
    "node.behaviors.logger": "node.logger.behaviors",
    "node.behaviors.machine": "node.machine.behaviors",
    "node.behaviors.peers": "node.peers.behaviors.peers",
    "node.behaviors.public": "node.status.behaviors",
    "node.door": "node.actors.invocation",
    "node.envelope": "node.actors.rules.envelope",
    "node.handing": "node.workers.rules",
    "node.ledger": "node.machine.rules.ledger",
    "node.limiter": "node.actors.rules.limits",
    "node.mailbox": "node.actors.rules.mailbox",
    "node.message": "node.actors.rules.message",
    "node.models_peers": "node.peers.models",
    "node.multiaddr": "node.peers.rules.multiaddr",
    "node.network.sampling": "deployments.placement.bids.rules.sampling",
    "node.network.seen": "node.network.admission",
    "node.network.view": "node.network.neighbours",
    "node.patience": "node.actors.rules.limits",
    "node.ports": "node.machine.rules.ports",
    "node.preferences": "node.capability.rules.preferences",
    "node.reaching": "node.peers.rules.delivery",
    "node.registry": "node.actors.registry",
    "node.resources": "node.machine.rules.resources",
    "node.services.benchmark": "node.capability.benchmark",
    "node.services.capability": "node.capability.services",
    "node.services.hello": "node.peers.services.hello",
    "node.services.joining": "node.peers.services.invitations",
    "node.services.ledger": "node.machine.services.ledger",
    "node.services.locating": "node.capability.services",
    "node.services.machine": "node.machine.services.hardware",
    "node.services.onboarding": "node.machine.services.onboarding",
    "node.services.ports": "node.machine.services.ports",
    "node.services.presence": "node.workers.services",
    "node.services.sending": "node.peers.services.sending",
    "node.services.workers": "node.workers.services",
    "node.visible": "node.selectors",
    "node.whereabouts": "node.workers.rules",
    "workers.advancing": "workers.runner.advancing",
    "workers.bootsteps": "workers.runtime.bootsteps",
    "workers.executors.docker.restarts": "workers.executors.docker.causes",
    "workers.executors.docker.spec": "workers.executors.docker.rules.container",
    "workers.fence": "workers.runtime.fencing",
    "workers.hands": "workers.runtime.threads",
    "workers.keyholder": "workers.runtime.key_agent",
    "workers.p2p.inward": "workers.p2p.site",
    "workers.p2p.loop.bounding": "workers.p2p.loop.connections.peer_limits",
    "workers.p2p.loop.guarding": "workers.p2p.loop.broadcasts.reader",
    "workers.p2p.step": "workers.p2p.bootstep",
    "workers.presence": "workers.runtime.heartbeat",
    "workers.run": "workers.runner.released",
    "workers.runtime.alone": "workers.runtime.task_locks",
    "workers.schedule": "workers.runtime.schedule",
}


# Folders that went with their modules: Python imports `node.services` before `node.services.ports`.
FOLDERS: Final = frozenset(old.rsplit(".", depth)[0] for old in MOVED for depth in range(1, old.count(".")))


class _OldModules:
    """Finds moved modules by their old names, and loads them.

    It has no base class: the abstract ones of `importlib.abc` take longer to load than everything else here.
    Python asks it first. An old folder that stays behind with compiled files would otherwise stand for the module.
    """

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        return ModuleSpec(fullname, cast("Loader", self)) if fullname in MOVED else None

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        old = module.__name__
        message = f"{old} is now {MOVED[old]}; {LAST_RELEASE} is the last release with the old name"
        warnings.warn(message, DeprecationWarning, stacklevel=2)
        # The import system takes what stands here afterwards: both names give one module.
        sys.modules[old] = import_module(MOVED[old])


class _OldFolders:
    """Finds folders that went with their modules. Python asks it last, so that no folder that exists is hidden."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        return ModuleSpec(fullname, None, is_package=True) if fullname in FOLDERS else None


def install() -> None:
    """Let old names be imported. Each package calls this, so that its old modules are found whichever comes first."""
    if not any(isinstance(finder, _OldModules) for finder in sys.meta_path):
        sys.meta_path.insert(0, _OldModules())
        sys.meta_path.append(_OldFolders())
