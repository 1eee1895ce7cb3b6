"""The verbs of volumes that bring data: `sync`, `fill`, and those of datasets."""
