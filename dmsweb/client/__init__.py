"""The Python API of a site, which the command line uses too."""
