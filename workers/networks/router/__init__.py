"""The router that joins the bridges of a deployment on this machine with those on other machines."""
