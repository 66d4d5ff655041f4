"""What the Python tools share: the launcher of local nodes, and the checker of replies."""
