// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.net.SocketAddress;
import java.nio.ByteBuffer;

/** The keys and counters for the datagrams between one socket and one node. */
final class CipherSession {
    static final byte CLIENT_KIND = 3;
    static final byte REPLY_KIND = 5;
    static final byte COMMAND = 0x2a;
    private static final int PREFIX_BYTES = 41;
    static final int REQUEST_HEAD_BYTES = PREFIX_BYTES + 2 * Integer.BYTES;
    private static final int REPLY_HEAD_BYTES = Protocol.ID_BYTES + 1 + Integer.BYTES;
    /** A reply that this many others have overtaken may be dropped. */
    private static final int REPLAY_WINDOW = 1_024;

    final long id;
    final SocketAddress node;
    final long openedAtMs;
    int sent;
    /** By the system time. */
    long usedAtMs = System.currentTimeMillis();
    private final byte[] prefix;
    private final Gcm requests;
    private final Gcm replies;
    /** The highest accepted reply counter for each remainder modulo the window; unsigned. */
    private final int[] received = new int[REPLAY_WINDOW];

    /** The 16 random bytes must be new. */
    CipherSession(Secret secret, byte[] random, byte[] cookie, SocketAddress node, long openedAtMs) {
        this.node = node;
        this.openedAtMs = openedAtMs;
        id = ByteBuffer.wrap(random).getLong();
        prefix = ByteBuffer.allocate(PREFIX_BYTES).put(Protocol.SEAL_MAGIC).put(CLIENT_KIND).putLong(id).put(COMMAND)
            .put(random, Long.BYTES, Long.BYTES).put(cookie).array();
        requests = new Gcm(secret.derive("request", prefix));
        replies = new Gcm(secret.derive("reply", prefix));
    }

    byte[] encrypt(byte[] request, long now) {
        usedAtMs = System.currentTimeMillis();
        int ageMs = (int) (now - openedAtMs);
        byte[] head = ByteBuffer.allocate(REQUEST_HEAD_BYTES).put(prefix).putInt(++sent).putInt(ageMs).array();
        byte[] body = requests.encrypt(sent, head, request);
        return ByteBuffer.allocate(head.length + body.length).put(head).put(body).array();
    }

    /** Returns null unless the reply is authentic and new. */
    byte[] decrypt(byte[] datagram) {
        if (datagram.length < REPLY_HEAD_BYTES + Gcm.TAG_BYTES) {
            return null;
        }
        ByteBuffer input = ByteBuffer.wrap(datagram);
        int counter = input.getInt(REPLY_HEAD_BYTES - Integer.BYTES);
        int slot = Integer.remainderUnsigned(counter, REPLAY_WINDOW);
        if (Integer.compareUnsigned(counter, received[slot]) <= 0) {
            return null;
        }
        byte[] head = Bytes.take(input, REPLY_HEAD_BYTES);
        byte[] reply = replies.decrypt(Integer.toUnsignedLong(counter), head, Bytes.take(input, input.remaining()));
        received[slot] = reply == null ? received[slot] : counter;
        return reply;
    }
}
