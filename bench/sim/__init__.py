"""Models of networks that are too large to run. Each module says which part is the product's own code.

    loop       the clock: events in order           links     delays
    flooding   `node.p2p.admission` and `scores` against neighbours that flood
    sybils     one owner of many ids
    asking     bid requests through a modelled mesh, answered by `deployments.bids.rules.sampling`
    fleet      the nodes of the bench `scale`

Sockets, processor time and the losses of libp2p are not simulated. The median one-way delay is 40 ms, and one message
in a hundred takes more than 160 ms. Whole sites are simulated by `tests/support/simulation`.
"""
