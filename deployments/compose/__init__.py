"""Translates compose files into ensembles. Begin with `translation`."""
