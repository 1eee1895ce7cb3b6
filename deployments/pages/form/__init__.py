"""The page "New deployment": its fields, its editor, and the summary that answers them."""
