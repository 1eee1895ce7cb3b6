"""The formats in which people describe work: ensembles, compose files and templates."""
