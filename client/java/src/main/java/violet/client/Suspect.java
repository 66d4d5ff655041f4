// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

/** A server that is avoided until it answers. */
final class Suspect {
    final Server server;
    volatile int missedProbes;
    boolean hasTimedOut;
    long probeAtMs;

    Suspect(Server server, long probeAtMs) {
        this.server = server;
        this.probeAtMs = probeAtMs;
    }
}
