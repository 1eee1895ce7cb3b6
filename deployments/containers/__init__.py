"""Single containers, each submitted as a deployment of one allocation."""
