"""An ensemble node whose machine is lost starts on another one from the backups of its volumes."""
