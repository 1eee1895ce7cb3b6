"""The formats of travelling files: the entries of a folder, and the bundle that lists them."""
