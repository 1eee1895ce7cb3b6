"""Container images on the engines of this site's nodes."""
