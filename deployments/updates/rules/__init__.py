"""The comparison of two versions, as pure values."""
