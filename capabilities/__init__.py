"""Rights and their audit log: DIDs, keys, keystore, tokens and capability contexts."""
