"""The events of machines and other sites, with one module for each topic."""
