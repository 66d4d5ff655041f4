// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.nio.ByteBuffer;
import java.util.BitSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** Reads batch replies, and joins the entries that were cut into pieces. */
final class Pieces {
    /** Incomplete entries of up to 64 KiB each. The oldest is dropped, and its request is retried. */
    static final int PARTIALS_MAX = 128;
    private static final int IS_PIECE = 0x80;
    private static final int HEAD_BYTES = 8;

    /** By length, and by checksum or the ID of a lone read. */
    private final Map<List<?>, Partial> partials = new LinkedHashMap<>();

    private static final class Partial {
        final byte[] bytes;
        final BitSet received = new BitSet();

        Partial(int length) {
            bytes = new byte[length];
        }
    }

    /**
     * The complete replies by the places of their requests. Omitted ones are empty; 0xff starts padding.
     *
     * <p>A remaining TTL gives each reply another checksum. So the pieces of a lone read, whose ID is not null,
     * overwrite those of its earlier attempts until they form a valid reply.
     */
    Map<Integer, byte[]> entries(byte[] value, ByteBuffer readId) {
        Map<Integer, byte[]> entries = new LinkedHashMap<>();
        ByteBuffer rest = Bytes.littleEndian(value);
        while (3 <= rest.remaining() && value[rest.position()] != (byte) 0xff) {
            int place = rest.get() & 0xff;
            byte[] bytes = Bytes.take(rest, Math.min(rest.getShort() & 0xffff, rest.remaining()));
            byte[] whole = place < IS_PIECE ? bytes : add(Bytes.littleEndian(bytes), readId);
            if (whole != null) {
                entries.put(place % IS_PIECE, whole);
            }
        }
        return entries;
    }

    /** The length of the entry whose piece starts this value; 0 if it starts otherwise. */
    static int entryBytes(byte[] value) {
        boolean isPiece = 3 + HEAD_BYTES <= value.length && (value[0] & IS_PIECE) != 0;
        return isPiece ? Bytes.littleEndian(value).getChar(3 + Integer.BYTES) : 0;
    }

    /** Returns the entry that this piece completes, or null. The entry's own checksum detects a wrong join. */
    private byte[] add(ByteBuffer piece, ByteBuffer readId) {
        if (piece.remaining() < HEAD_BYTES) {
            return null;
        }
        long checksum = piece.getInt();
        int length = piece.getShort() & 0xffff;
        int offset = piece.getShort() & 0xffff;
        if (length < offset + piece.remaining()) {
            return null;
        }
        List<?> key = List.of(length, readId == null ? checksum : readId);
        if (!partials.containsKey(key)) {
            Ordered.putBounded(partials, key, new Partial(length), PARTIALS_MAX);
        }
        Partial partial = partials.get(key);
        partial.received.set(offset, offset + piece.remaining());
        piece.get(partial.bytes, offset, piece.remaining());
        boolean isComplete = length <= partial.received.nextClearBit(0)
            && (readId == null || Wire.reply(partial.bytes, length, "") != null);
        return isComplete ? partials.remove(key).bytes : null;
    }
}
