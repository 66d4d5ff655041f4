// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import static violet.client.Violet.RANDOM;

import java.nio.ByteBuffer;

/** Numbers writes, so that each ID acknowledges earlier replies and nodes can free their completion records. */
final class Session {
    private static final byte[] MAGIC = {(byte) 0xf5, 'V', 'S'};
    private final byte[] random = new byte[7];
    /** Unsigned. A new session starts whenever it is 0. */
    int sequence;

    /** The next ID. The {@code lag} requests before it may still be retried. */
    byte[] nextId(int lag) {
        if (sequence == 0) {
            RANDOM.nextBytes(random);
        }
        short ownLag = (short) Math.min(lag, Integer.toUnsignedLong(sequence));
        return ByteBuffer.allocate(Protocol.ID_BYTES)
            .put(MAGIC).put(random).putInt(sequence++).putShort(ownLag).array();
    }
}
