// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.io.ByteArrayOutputStream;
import java.nio.BufferUnderflowException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.security.GeneralSecurityException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.zip.CRC32;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;
import violet.client.Violet.ClientKeyException;

/** Datagrams: client/proto/violet.proto describes them. */
final class Wire {
    /** The most that a datagram without a key adds to its value field. */
    static final int ENVELOPE_BYTES_MAX = 37;
    /** The most that an entry of a batch reply adds to its value. */
    static final int REPLY_OVERHEAD_BYTES = 49;
    /** Checksum and length of the whole batch, index and count. The key of an uncut batch takes as much. */
    static final int PIECE_HEAD_BYTES = 8;
    /** What the key and version fields add to a payload, beyond the key itself. */
    static final int PUT_OVERHEAD_BYTES = 4;
    /** The highest field number that this client reads. */
    private static final int FIELD_MAX = 5;

    private Wire() {}

    static byte[] payload(int command, byte[] key, byte[] value) {
        return payload(command, key, value, 0);
    }

    static byte[] payload(int command, byte[] key, byte[] value, int version) {
        int length = (key == null ? 0 : key.length) + (value == null ? 0 : value.length);
        ByteBuffer out = ByteBuffer.allocate(length + ENVELOPE_BYTES_MAX).put((byte) (1 << 3));
        varint(out, command);
        if (key != null) {
            bytes(out, 2, key);
        }
        if (value != null) {
            bytes(out, 3, value);
        }
        if (command == Protocol.PUT || version != 0) {
            varint(out.put((byte) (4 << 3)), version);
        }
        return Arrays.copyOf(out.array(), out.position());
    }

    static byte[] envelope(byte[] id, byte[] payload) {
        ByteBuffer out = Bytes.littleEndian(new byte[payload.length + ENVELOPE_BYTES_MAX]);
        bytes(out, 1, id);
        bytes(out, 2, payload);
        out.put((byte) (3 << 3 | 1)).putLong(checksum(id, payload));
        return Arrays.copyOf(out.array(), out.position());
    }

    static byte[] batch(List<Request> requests) {
        ByteArrayOutputStream out = new ByteArrayOutputStream();
        for (Request request : requests) {
            byte[] datagram = request.datagram();
            out.write(datagram.length);
            out.write(datagram.length >> 8);
            out.write(datagram, 0, datagram.length);
        }
        return out.toByteArray();
    }

    /** Cuts the value of a batch into the fewest equal pieces of at most {@code room} bytes. */
    static List<byte[]> pieces(byte[] id, byte[] value, int room) {
        int count = (value.length + room - 1) / room;
        int length = (value.length + count - 1) / count;
        int checksum = (int) checksum(new byte[0], value);
        List<byte[]> datagrams = new ArrayList<>(count);
        for (int index = 0; index < count; index++) {
            ByteBuffer piece = Bytes.littleEndian(new byte[PIECE_HEAD_BYTES + length]);
            piece.putInt(checksum).putShort((short) value.length).put((byte) index).put((byte) count);
            piece.put(value, index * length, Math.min(length, value.length - index * length));
            datagrams.add(envelope(id, payload(Protocol.BATCH_PIECE, null, piece.array())));
        }
        return datagrams;
    }

    static Mac mac(byte[] key) {
        try {
            Mac mac = Mac.getInstance("HmacSHA256");
            mac.init(new SecretKeySpec(key, "HmacSHA256"));
            return mac;
        } catch (GeneralSecurityException error) {
            throw new ClientKeyException("cannot use the client key: " + error.getMessage(), error);
        }
    }

    /** Prefixes a request with the header that proves its source address and, unless it is null, the client key. */
    static byte[] seal(Mac key, int counter, int ageMs, byte[] cookie, byte[] request) {
        ByteBuffer out = ByteBuffer.allocate(Protocol.SEAL_BYTES + request.length).put(Protocol.SEAL_MAGIC);
        out.put((byte) (key == null ? 0 : 1)).putInt(counter).putInt(ageMs).put((byte) 0x2a).put(cookie);
        if (key != null) {
            key.update(out.array(), 0, out.position());
            out.put(key.doFinal(request), 0, Protocol.SEAL_BYTES - out.position());
        }
        return out.position(Protocol.SEAL_BYTES).put(request).array();
    }

    static long checksum(byte[] id, byte[] payload) {
        CRC32 checksum = new CRC32();
        checksum.update(id);
        checksum.update(payload);
        return checksum.getValue();
    }

    private static void bytes(ByteBuffer out, int field, byte[] bytes) {
        out.put((byte) (field << 3 | 2));
        varint(out, bytes.length);
        out.put(bytes);
    }

    /** A number as protobuf writes it: seven bits a byte, the lowest first. */
    private static void varint(ByteBuffer out, int number) {
        while (0x80 <= number) {
            out.put((byte) (number | 0x80));
            number >>= 7;
        }
        out.put((byte) number);
    }

    /** Reads a reply; null when the datagram is damaged or something else. */
    static Reply reply(byte[] datagram, int length, String server) {
        try {
            Object[] envelope = fields(ByteBuffer.wrap(datagram, 0, length));
            byte[] id = (byte[]) envelope[1];
            byte[] payload = (byte[]) Objects.requireNonNullElse(envelope[2], Bytes.NO_BYTES);
            if (id == null || checksum(id, payload) != (Long) Objects.requireNonNullElse(envelope[3], 0L)) {
                return null;
            }
            Object[] fields = fields(ByteBuffer.wrap(payload));
            Reply reply = new Reply(id, server);
            reply.status = ((Long) Objects.requireNonNullElse(fields[1], 0L)).intValue();
            reply.value = (byte[]) Objects.requireNonNullElse(fields[2], Bytes.NO_BYTES);
            Long wait = (Long) fields[5];
            reply.overloadWaitMs = wait == null ? null : wait.intValue();
            return reply;
        } catch (BufferUnderflowException | ClassCastException foreign) {
            return null;
        }
    }

    /** The fields of a protobuf message by their numbers. The last of a number counts. */
    private static Object[] fields(ByteBuffer message) {
        message.order(ByteOrder.LITTLE_ENDIAN);
        Object[] fields = new Object[FIELD_MAX + 1];
        while (message.hasRemaining()) {
            long tag = readVarint(message);
            // No field has the number 0, so unknown ones go there.
            fields[tag >>> 3 <= FIELD_MAX ? (int) (tag >>> 3) : 0] = content(message, (int) tag & 7);
        }
        return fields;
    }

    private static Object content(ByteBuffer message, int kind) {
        switch (kind) {
            case 0:
                return readVarint(message);
            case 1:
                return message.getLong();
            case 2:
                long length = readVarint(message);
                if (length < 0 || message.remaining() < length) {
                    throw new BufferUnderflowException();
                }
                byte[] bytes = new byte[(int) length];
                message.get(bytes);
                return bytes;
            case 5:
                return (long) message.getInt();
            default:
                // No field of the protocol has this type.
                throw new BufferUnderflowException();
        }
    }

    private static long readVarint(ByteBuffer message) {
        long number = 0;
        for (int shift = 0; shift < 70; shift += 7) {
            byte next = message.get();
            number |= (long) (next & 0x7f) << shift;
            if (0 <= next) {
                return number;
            }
        }
        throw new BufferUnderflowException();
    }
}
