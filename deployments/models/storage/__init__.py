"""The rows of what deployments keep and mount: secrets, copies of volumes, and datasets."""
