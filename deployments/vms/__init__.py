"""Single virtual machines, each submitted as a deployment of one allocation."""
