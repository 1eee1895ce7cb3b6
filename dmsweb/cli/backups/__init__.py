"""The verbs that back up and restore the site and its volumes."""
