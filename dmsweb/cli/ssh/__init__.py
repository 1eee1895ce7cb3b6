"""SSH to deployments. The server runs on the person's own computer, so no image and no node needs one."""
