"""Reads ensembles: from YAML or JSON to a typed and checked description of workloads. Begin with `parse`."""
