"""Container images on the nodes of this site: who brought them, and what uses them."""
