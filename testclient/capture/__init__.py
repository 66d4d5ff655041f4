"""Checks the traffic of an encrypted cluster in a packet capture. See docs/internals/testing.md."""
