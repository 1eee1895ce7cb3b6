"""The pool of machines, and what follows for deployments when one is drained, lost or removed."""
