"""REST resources that serve several topics at once."""
