"""`make soak`: runs each mode under a verifying load and repeated faults. See docs/internals/system-tests.md.

All modes run at once. `--seed` fixes the faults and the clients' choices, but not the timing. A concurrent run needs
its own `DIR` and `--port`.

Clients send 150 requests/s with plain keys, items, counters and large values. A key has one writer, and each value
names its key and write. At the end the clients read every key through every node.

- A read must return the last acknowledged write, or a write without a reply, which may overtake those of the next 30 s.
  In the strict modes it must never be older than an earlier read. A cache may always miss.
- An item must be gone 0.1 s after it expires, and not before. Late expiry is not checked from a node's start until the
  cluster settles.
- A counter must rise, never repeat, and not exceed the number of attempts.
- A snapshot must hold each key's state when it began, or a later one.
- No request may be refused. Timeouts and overload are only counted.

After each fault the cluster must settle within 120 s. At the start and the end, all nodes restart under load. Network
partitions, pauses, power cuts and disk faults are left to other tests.

Two nodes per mode run throughout and are sampled. The printed table shows an early and a late median as `72 -> 104`. A
run of a few minutes can fail, but has too few samples and disk writes to pass. An interrupted run writes no soak.json.
A failed or interrupted mode keeps its data directories.
"""
