"""The site's Prometheus metrics and traces of deployments."""
