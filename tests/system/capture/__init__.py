"""Checks the traffic of an encrypted cluster in a packet capture. See docs/internals/testing.md.

The check records every packet in a network namespace of its own, and fails if the kernel drops one. It runs the default
mode, strict mode and `backups` twice each: with all encryption required, and as a control whose clients do not encrypt.
Both runs send keys and values with random markers over every path. The control must show each marker between clients
and nodes, but never between members or on a bulk connection. The encrypted run must show none.

It then resends recorded requests, peer frames and gossip from their original addresses: unchanged, with a flipped bit,
back to the sender, labelled as plaintext, and after the receiver has restarted. It also sends the control's plaintext
requests. The nodes must count every datagram, and no value or membership may change. Their timeouts are raised so that
no recording is dropped merely for its age. TCP connections are not replayed.
"""
