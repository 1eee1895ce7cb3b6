"""The nodes of a site and its peers: messages, hardware, onboarding, ledger, ports, volumes."""
