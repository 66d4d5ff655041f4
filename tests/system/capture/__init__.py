"""Checks the traffic of an encrypted cluster in a packet capture. See docs/internals/testing.md.

The check records every packet in a network namespace of its own, and fails if the kernel drops one. It runs the default
mode, strict mode and `backups` twice each: with all encryption required, and as a control without any. Both runs send
keys and values with random markers over every path. The control must show each marker, and the encrypted run must show
none. `dump`, `load` and `snapshot` use TLS in the control too, unless `--old-client` names a `violet-client` of release
111c48e.

It then resends recorded requests, peer frames and gossip from their original addresses: unchanged, with a flipped bit,
back to the sender, and after the receiver has restarted. It also sends the control's plaintext. The nodes must count
every datagram, and no value or membership may change. Their timeouts are raised so that no recording is dropped merely
for its age. TCP connections are not replayed.
"""
