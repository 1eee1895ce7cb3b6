"""The services that all topics use: the timeline, requests to stop, and ends that nobody confirmed."""
