"""The events and reasons of deployments, with one module for each topic."""
