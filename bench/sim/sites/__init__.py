"""Sites in memory, in simulated time. The simulator of failing machines and the engine's property test share them.

Every decision is the product's: `reconcile`, the effects of its actions, and the rules in `deployments.remote.rules`.
What the product does with a database, workers and sockets is modelled:

    world         sites, nodes, the clock, and messages that are lost, late or repeated
    deployment    the rows of one deployment at one site, and its step
    worker        what a node does for an instance
    orchestrator  a deployment that was submitted: its rounds, and what people wish
    conversation  its talk with one provider
    provider      a job: the wanted part, and the reports
    volume        the volume of a deployment, and its copies in a move
    faults        machines that die, are cut off, and come back

Durations are those of `capabilities.config.numbers`. A start takes 0.3 to 1.5 s. A stop takes up to 1 s, and one in ten
takes the whole grace period.
"""
