"""The base image's programs for a machine without busybox. Each is copied there, and imports nothing of ours."""
