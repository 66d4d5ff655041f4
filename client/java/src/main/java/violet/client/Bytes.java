// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import static violet.client.Violet.RANDOM;

import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;

/** Creates and reads byte arrays. */
final class Bytes {
    static final byte[] NO_BYTES = {};

    private Bytes() {}

    /** Refuses an unpaired surrogate, which {@code getBytes} turns into "?", so that different keys would collide. */
    static byte[] utf8(String text) {
        for (int at = 0; at < text.length(); at++) {
            if (Character.isSurrogate(text.charAt(at)) && Character.isBmpCodePoint(text.codePointAt(at++))) {
                throw new IllegalArgumentException("the text has an unpaired surrogate at index " + (at - 1));
            }
        }
        return text.getBytes(StandardCharsets.UTF_8);
    }

    static byte[][] utf8(String[] texts) {
        return Arrays.stream(texts).map(Bytes::utf8).toArray(byte[][]::new);
    }

    static ByteBuffer littleEndian(byte[] bytes) {
        return ByteBuffer.wrap(bytes).order(ByteOrder.LITTLE_ENDIAN);
    }

    static byte[] take(ByteBuffer buffer, int length) {
        byte[] bytes = new byte[length];
        buffer.get(bytes);
        return bytes;
    }

    static byte[] randomBytes(int length) {
        byte[] bytes = new byte[length];
        RANDOM.nextBytes(bytes);
        return bytes;
    }

    static boolean startsWith(byte[] bytes, byte[] prefix) {
        return prefix.length <= bytes.length && Arrays.equals(bytes, 0, prefix.length, prefix, 0, prefix.length);
    }
}
