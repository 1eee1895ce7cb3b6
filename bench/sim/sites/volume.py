"""The volume of a deployment and its copies, as `deployments.engine.update.moves` and the transfers treat them."""

from dataclasses import dataclass, replace
from datetime import datetime
from typing import TYPE_CHECKING

from bench.sim.sites.world import Node
from deployments.engine.subjects import UpdateFacts
from deployments.rules.states import TransferState, UpdateState

if TYPE_CHECKING:
    from bench.sim.sites.orchestrator import Orchestrated

PASS_S = 3.0
UNDER_WAY = (TransferState.COPYING, TransferState.CAUGHT_UP)


@dataclass
class Transfer:
    """One copy from a node to another. One that goes `back` replaces the volume there."""

    source: Node
    target: Node
    back: bool
    changed_at: datetime
    state: TransferState = TransferState.COPYING


class Volume:
    """The volume of one ensemble node. `copies` has what was written to it on each node; `home` was used last."""

    def __init__(self, deployment: Orchestrated, node: str) -> None:
        self._deployment, self._world, self.node = deployment, deployment.world, node
        self.copies: dict[Node, frozenset[int]] = {}
        self.home: Node | None = None
        self.ran: set[str] = set()  # the keys of the instances that were told to run
        self._transfers: list[Transfer] = []

    def way(self, update: UpdateFacts) -> tuple[Node, Node] | None:
        """Return where the ensemble node ran last, and where its next instances stand by; None if it does not move."""
        if update.move is None or self.node not in update.move.origins:
            return None
        nodes = self._world.nodes
        origin = holder = destination = nodes[update.move.origins[self.node].id]
        later = (
            instance
            for instance in self._deployment.rows.instances
            if instance.round > update.round and not instance.spare
        )
        for instance in sorted(
            (instance for instance in later if instance.node == self.node),
            key=lambda instance: instance.round,
        ):
            if instance.key in self.ran:
                holder = destination = nodes[instance.machine.id]
            elif instance.new and instance.live and (instance.machine.id == origin.id) == update.back:
                destination = nodes[instance.machine.id]
        return holder, destination

    def observed(self, update: UpdateFacts) -> UpdateFacts:
        """Return an update with how far its move is."""
        if update.move is None or (way := self.way(update)) is None:
            return update
        needed = way[0] is not way[1] and way[0] in self.copies
        transfer = self._transfer(*way) if needed else None
        state = transfer.state if transfer else None if needed else TransferState.DONE
        move = replace(
            update.move,
            ran_elsewhere=way[0].id != update.move.origins[self.node].id,
            volumes=needed,
            copying=TransferState.FAILED if state is TransferState.CANCELLED else state,
            copied_at=transfer.changed_at if transfer else None,
        )
        return replace(update, move=move)

    def copy(self, update: UpdateFacts) -> None:
        """Open the transfer that is needed, and end the others. A node that has the volume already refuses it."""
        way = self.way(update)
        assert way is not None
        self.go_back()
        transfer = Transfer(*way, update.back, self._world.now)
        self._transfers.append(transfer)
        if way[1] in self.copies and not update.back:
            transfer.state = TransferState.FAILED
        self._world.loop.after(PASS_S, self._pass, transfer)

    def copy_rest(self) -> None:
        """Ask for the last pass."""
        for transfer in (transfer for transfer in self._transfers if transfer.state in UNDER_WAY):
            transfer.state = TransferState.FINISHING

    def go_back(self) -> None:
        """End the transfers that have not finished."""
        for transfer in (
            transfer for transfer in self._transfers if transfer.state is not TransferState.DONE
        ):
            transfer.state = TransferState.CANCELLED

    def clear_up(self, update: UpdateFacts, state: UpdateState) -> None:
        """Delete the copies that an ended move has made superfluous."""
        self.go_back()
        done = [transfer for transfer in self._transfers if transfer.state is TransferState.DONE]
        holders = set((self.way(update) or ())[:1])
        if state is UpdateState.DONE:
            holders |= {transfer.source for transfer in done}
        for transfer in done:
            if transfer.target not in holders:
                self.home = transfer.source if self.home is transfer.target else self.home
                if not transfer.back:
                    del self.copies[transfer.target]
            elif state is UpdateState.DONE:
                del self.copies[transfer.source]
        self._transfers = []

    def _transfer(self, source: Node, target: Node) -> Transfer | None:
        return next(
            (
                transfer
                for transfer in self._transfers
                if (transfer.source, transfer.target) == (source, target)
            ),
            None,
        )

    def _pass(self, transfer: Transfer) -> None:
        if transfer.state not in (*UNDER_WAY, TransferState.FINISHING):
            return
        ends, home = (transfer.source, transfer.target), self._deployment.site
        reached = all(
            machine.works and (machine.site is home or (machine.site.reachable and home.reachable))
            for machine in ends
        )
        if reached and home.up and transfer.state is not TransferState.CAUGHT_UP:
            if not transfer.back and self._world.chance.random() < self._world.weather.lost / 2:
                transfer.state = TransferState.FAILED
            elif transfer.state is TransferState.COPYING:
                transfer.state = TransferState.CAUGHT_UP
            else:
                transfer.state, self.home = TransferState.DONE, transfer.target
                self.copies[transfer.target] = self.copies[transfer.source]
            transfer.changed_at = self._world.now
            self._deployment.wake()
        self._world.loop.after(PASS_S, self._pass, transfer)
