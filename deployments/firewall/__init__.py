"""The reach of each deployment from the nodes of this site."""
