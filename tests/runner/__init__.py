"""`make test`: runs the lints and tests as one list of named checks, and prints the command that repeats failures."""
