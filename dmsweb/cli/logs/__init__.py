"""`logs`: the logs of one service or of several."""
