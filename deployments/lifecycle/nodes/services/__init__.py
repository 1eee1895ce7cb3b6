"""Use cases that follow a change of a node: drain, loss, redeployment, removal, freed resources."""
