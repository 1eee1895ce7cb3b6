"""Read the text of an ensemble: from bytes to a tree with places, and its placeholders."""
