// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.net.ProtocolException;
import java.nio.ByteBuffer;
import java.util.Arrays;

/** The keys of an encrypted stream. A message's number in its direction is its nonce. */
final class StreamCipher {
    private static final int OPENING_LENGTH = -1;

    /** The client's first message. */
    final byte[] opening;
    private final Gcm requests;
    private final Gcm replies;
    private long sent;
    private long received;

    /** The random bytes must be new. */
    StreamCipher(Secret secret, byte[] greeting, byte[] random) {
        byte[] context = ByteBuffer.allocate(greeting.length + random.length).put(greeting).put(random).array();
        requests = new Gcm(secret.derive("stream request", context));
        replies = new Gcm(secret.derive("stream reply", context));
        byte[] length = lengthField(OPENING_LENGTH);
        opening = ByteBuffer.allocate(Stream.HEAD_BYTES + random.length)
            .put(length).put(requests.encrypt(sent++, length, new byte[0])).put(random).array();
    }

    /** Encrypts a request frame in place, and fills in its tag. */
    ByteBuffer encrypt(byte[] frame) {
        byte[] body = Arrays.copyOfRange(frame, Stream.HEAD_BYTES, frame.length);
        byte[] encrypted = requests.encrypt(sent++, lengthField(body.length), body);
        return ByteBuffer.wrap(frame).position(Integer.BYTES)
            .put(encrypted, body.length, Gcm.TAG_BYTES).put(encrypted, 0, body.length).flip();
    }

    /** Decrypts a reply from its tag on. */
    ByteBuffer decrypt(byte[] message) throws ProtocolException {
        int length = message.length - Gcm.TAG_BYTES;
        byte[] tagLast = ByteBuffer.allocate(message.length)
            .put(message, Gcm.TAG_BYTES, length).put(message, 0, Gcm.TAG_BYTES).array();
        byte[] reply = replies.decrypt(received++, lengthField(length), tagLast);
        if (reply == null) {
            throw new ProtocolException("it sent a reply that does not decrypt");
        }
        return Bytes.littleEndian(reply);
    }

    private static byte[] lengthField(int length) {
        return Bytes.littleEndian(new byte[Integer.BYTES]).putInt(length).array();
    }
}
