// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import violet.client.Violet.Status;

/** A reply, and the server that sent it. */
final class Reply {
    final byte[] id;
    int status = Status.SUCCESS;
    /** Some servers leave an empty value out. */
    byte[] value = Bytes.NO_BYTES;
    /** Null when the server does not say. */
    Integer overloadWaitMs;
    final String server;
    /** It answers an item command, so the value starts with metadata. */
    boolean isItem;
    /** It is the plaintext of a server that does not know the hello. */
    boolean rejectsHello;
    /** It arrived in an encryption session. */
    boolean isAuthentic;

    Reply(byte[] id, String server) {
        this.id = id;
        this.server = server;
    }
}
