"""The content that counts as a change: the files, secrets and images behind the members of an allocation."""
