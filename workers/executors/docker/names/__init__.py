"""The names, addresses and fronts of a deployment's containers, and how they pass from one to the next."""
