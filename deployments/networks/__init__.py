"""The private network of a deployment that runs on several machines.

The orchestrator computes one *plan* for each deployment. Each member applies it with a router, and returns a *report*.
Both are complete snapshots, so only the newest of each matters. Once two ensemble nodes are on different machines, all
machines with containers or virtual machines of the deployment are members. The orchestrator's node joins for
`subnet.join`, for a connected computer, or as the relay of last resort.

The lower half of a subnet is local to each machine. Of the upper half, each machine gets a *share* for its router, its
instances and its load balancers, and no other machine may send from those addresses. Shares are kept for a later
start. After a move, the old address of a name is *forwarded*, for programs that resolve a name only once.

New instances hold their capacity and wait a limited time for the links. Before each start, a node reports the
instance's names and applies the newest plan, so the names of dependencies resolve at once.
"""
