// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import static violet.client.Violet.KEY_BYTES_MAX;

import java.nio.ByteBuffer;

/** What to ask a server. It is immutable. */
final class Command {
    /** The key of a scan that asks for the unreachable members. */
    private static final byte[] SCAN_REPORT_KEY = Bytes.utf8("unreachable");

    final int code;
    /** Empty for a scan. */
    final ByteBuffer key;
    /** Of the key. */
    final int checksum;
    /** The value field, or null. That of an item command contains the key. */
    final byte[] field;
    final boolean isWrite;
    /** The plain command that replaces this item command at a server that takes no items; 0 if there is none. */
    final int fallbackCode;

    Command(int code, byte[] key, byte[] field, boolean isWrite) {
        this(code, key, field, isWrite, 0);
    }

    Command(int code, byte[] key, byte[] field, boolean isWrite, int fallbackCode) {
        this.code = code;
        this.key = ByteBuffer.wrap(key.clone());
        checksum = (int) Wire.checksum(key, Bytes.NO_BYTES);
        this.field = field;
        this.isWrite = isWrite;
        this.fallbackCode = fallbackCode;
    }

    static Command plain(int code, byte[] key, byte[] value) {
        Arguments.checkKey(key, KEY_BYTES_MAX);
        return new Command(
            code, key, value == null ? null : value.clone(), code != Protocol.GET && code != Protocol.GET_SIBLINGS);
    }

    boolean isBatchable() {
        return code <= Protocol.REMOVE || code == Protocol.ITEM;
    }

    int bytes() {
        return key.capacity() + (field == null ? 0 : field.length);
    }

    /** The length of an item's value; 0 for other commands. */
    int valueBytes() {
        return code == Protocol.ITEM ? field.length - ItemCommand.HEAD_BYTES - key.capacity() : 0;
    }

    boolean has(Verb verb) {
        return code == Protocol.ITEM && field[0] == verb.ordinal();
    }

    boolean isGet() {
        return code == Protocol.GET || has(Verb.GET);
    }

    byte[] payload() {
        return Wire.payload(code, code == Protocol.ITEM ? null : key.array(), field);
    }

    byte[] scanPayload(int pageBytes) {
        return Wire.payload(code, SCAN_REPORT_KEY, field, pageBytes);
    }
}
