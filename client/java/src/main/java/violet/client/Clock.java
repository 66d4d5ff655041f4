// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

/** Monotonic time in milliseconds. */
final class Clock {
    static final long NEVER = Long.MAX_VALUE;
    private static final long START = System.nanoTime();

    private Clock() {}

    /** Time since the class was loaded. */
    static long nowMs() {
        return (System.nanoTime() - START) / 1_000_000;
    }
}
