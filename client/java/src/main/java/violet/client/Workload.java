// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

/** Kinds of requests whose latencies differ: a write may wait for a disk, and a batch or scan does more work. */
enum Workload { READ, WRITE, READ_BATCH, WRITE_BATCH, SCAN, STREAM_READ, STREAM_WRITE }
