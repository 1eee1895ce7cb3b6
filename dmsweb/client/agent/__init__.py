"""The agent: a background process that holds this computer's iroh endpoint, as ssh's ControlMaster holds a connection.

Without it, each command would begin on the relay again. Commands start it, and it ends when it has been idle.

    command -> loopback -> agent == QUIC ==> the site's endpoint -> a web process

Each connection to the agent carries one HTTP request or WebSocket, unchanged. The agent has no API token.
"""
