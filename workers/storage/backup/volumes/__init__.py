"""Saves volumes into the site's repository and restores them, on whichever node they are."""
