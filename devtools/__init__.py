"""A Django app of the checkout, which generates committed files from the code. The package leaves it out."""
