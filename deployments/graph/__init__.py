"""The graph of sites and nodes together with the ensemble nodes that run on them."""
