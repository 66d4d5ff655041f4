// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.nio.ByteBuffer;

/** A hello, probe or request for the placement. It has no timer: its flight or the {@link Router} repeats it. */
final class Inquiry {
    final Server server;
    final int code;
    final byte[] key;
    /** The flight that waits for this hello. */
    ByteBuffer flightId;
    /** It is a probe for the floor of the timeouts. */
    boolean measuresFloor;
    int challenges;
    long sentAtMs;

    Inquiry(Server server, int code, byte[] key) {
        this.server = server;
        this.code = code;
        this.key = key;
    }
}
