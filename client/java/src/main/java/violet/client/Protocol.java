// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.util.Map;

/** The command codes, markers, sizes and refusals that client and servers agree on. */
final class Protocol {
    static final int PUT = 1;
    static final int GET = 2;
    static final int REMOVE = 3;
    static final int IS_ALIVE = 6;
    static final int PUT_WITH_CONTEXT = 0x25;
    static final int GET_SIBLINGS = 0x26;
    static final int GET_PLACEMENT = 0x28;
    static final int BATCH = 0x29;
    static final int ITEM = 0x2b;
    static final int SCAN = 0x2c;
    static final int HELLO = 0x2d;
    static final int BATCH_PIECE = 0x2e;

    static final int CONTEXT_BYTES_MAX = 1_000;
    static final int ID_BYTES = 16;
    static final int DATAGRAM_BYTES_MAX = 65_507;
    /** Servers take no more requests in one batch. */
    static final int BATCH_REQUESTS_MAX = 64;
    /** The limit of servers on a batch, and on all parts of its reply together. */
    static final int BATCH_BYTES_MAX = 59_000;
    /** Servers do not split replies into smaller datagrams. */
    static final int BATCH_BYTES_MIN = 512;

    static final byte[] READ_MAGIC = {(byte) 0xf5, 'V', 'R', 'e', 'a', 'd'};
    static final byte[] SPLIT_MAGIC = {(byte) 0xf5, 'V', 'B', 't', 'c', 'h'};
    static final byte[] SEAL_MAGIC = {(byte) 0xf5, 'V', 'A', 'u', 't', 'h', 6};
    static final int SEAL_BYTES = 49;
    static final byte[] TAG_MAGIC = {(byte) 0xf5, 'V', 'C', 'l', 'u', 's', 6, 0};
    static final int TAG_HEADER_BYTES = 17;
    /** The kind of a hello from a client that seals with the client key. */
    static final byte SEALING_KIND = 1;
    static final int COOKIE_BYTES = 16;
    /** Half the time for which a node accepts a cookie. */
    static final long COOKIE_USED_FOR_MS = 60_000;
    static final int CLIENT_KEY_BYTES_MIN = 16;
    static final int CLIENT_KEY_BYTES_MAX = 4_096;

    static final int SOURCE_UNVERIFIED = 0x30;
    static final int CLIENT_KEY_REQUIRED = 0x31;
    static final int READ_ONLY_KEY = 0x37;
    static final int ENCRYPTION_REQUIRED = 0x38;
    static final int CANNOT_ENCRYPT = 0x39;
    /** The status codes of access control. */
    static final Map<Integer, String> REFUSALS = Map.of(
        SOURCE_UNVERIFIED, "the source address is not verified (verify-source)",
        CLIENT_KEY_REQUIRED, "the client key is required (client-key-file)",
        0x32, "the cluster key is required (admin-commands=key)",
        0x33, "the source address is not in allow-clients",
        0x34, "wrong client key",
        0x35, "wrong cluster key",
        0x36, "the command is disabled (admin-commands=off, or WIPEOUT in strict mode)",
        READ_ONLY_KEY, "the key is read-only (read-only-key-file or backup-key-file)",
        ENCRYPTION_REQUIRED, "encryption is required (client-encryption=require); use Options.encrypt or --encrypt",
        CANNOT_ENCRYPT, "the node cannot encrypt: it has no client-key-file");

    private Protocol() {}

    /** Whether an encrypting client believes this status in plaintext. */
    static boolean isPlaintextRefusal(int status) {
        return CLIENT_KEY_REQUIRED < status && status <= CANNOT_ENCRYPT;
    }
}
