// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import static violet.client.Violet.RANDOM;

import java.nio.ByteBuffer;
import java.util.LinkedHashSet;
import java.util.Set;

/**
 * Numbers writes, so that each ID acknowledges earlier replies and nodes can free their completion records. All
 * engines of a client share it, so any later write makes a node drop a delayed copy of an abandoned one.
 */
final class Session {
    /** The lag in an ID has 16 bits. */
    static final int LAG_MAX = 0xffff;
    /** A session ends after this long without use. The process may be one of several copies of a snapshot. */
    private static final long IDLE_MS_MAX = 10_000;
    /** In strict mode, an ID with a lower sequence number retires no other. */
    private static final int TRACKED_SEQUENCE_MIN = 16;
    private static final byte[] MAGIC = {(byte) 0xf5, 'V', 'S'};

    // This object's monitor guards the rest.
    private final byte[] random = new byte[7];
    /** The writes that may still be retried, oldest first. */
    private final Set<Request> open = new LinkedHashSet<>();
    /** Unsigned. A new session starts whenever it is 0. */
    int sequence;
    long usedAtMs;

    /** Takes a system time, because the monotonic clock of a restored VM continues where it stopped. */
    static boolean isIdle(long usedAtMs) {
        return IDLE_MS_MAX <= Math.abs(System.currentTimeMillis() - usedAtMs);
    }

    /** Returns the ID of a new write. */
    synchronized byte[] begin(Request write) {
        // The caller's next write can get here before the I/O thread has seen the cancellation.
        while (!open.isEmpty() && Ordered.first(open).call.isAbandoned) {
            close(Ordered.first(open));
        }
        byte[] id = nextId(open.isEmpty() ? 0 : sequence - Ordered.first(open).sequence);
        write.sequence = sequence - 1;
        open.add(write);
        return id;
    }

    /** Lets later IDs acknowledge this request, if it is a write. */
    void end(Request request) {
        if (request.isInSession()) {
            synchronized (this) {
                close(request);
            }
        }
    }

    private void close(Request write) {
        boolean mayArriveLate = write.error != null || write.call.isAbandoned;
        if (open.remove(write) && mayArriveLate && 0 < sequence && sequence < TRACKED_SEQUENCE_MIN) {
            sequence = TRACKED_SEQUENCE_MIN;
        }
    }

    /** The next ID. The {@code lag} requests before it may still be retried; too many stay in an old session. */
    byte[] nextId(int lag) {
        if (sequence == 0 || LAG_MAX < lag || isIdle(usedAtMs)) {
            RANDOM.nextBytes(random);
            open.clear();
            sequence = 0;
        }
        usedAtMs = System.currentTimeMillis();
        short ownLag = (short) (sequence == 0 ? 0 : lag);
        return ByteBuffer.allocate(Protocol.ID_BYTES)
            .put(MAGIC).put(random).putInt(sequence++).putShort(ownLag).array();
    }
}
