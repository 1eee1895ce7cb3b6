"""What two versions have in common and how they differ, as pure values."""
