"""The files of datasets: originals on the host node, and copies on every other machine."""
