"""Container images on a node: who may use one, how it is pulled or built, and when it is deleted."""
