"""The names, addresses and load balancers of a deployment's containers, and how they pass from one to the next."""
