"""The verbs and nouns of the command line, and the help that explains them."""
