"""Makes engines that differ answer as Docker does, so that the rest of the executor knows one of them."""
