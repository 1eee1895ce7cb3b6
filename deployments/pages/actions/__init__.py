"""The actions in a list of deployments: open one, and stop or delete several."""
