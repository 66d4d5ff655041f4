// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.nio.ByteBuffer;

/** XXH3-64 with seed 0, for the 1 to 32 bytes of a stored key. */
final class Xxh3 {
    private static final long PRIME_1 = 0x9e3779b185ebca87L;
    private static final long PRIME_2 = 0xc2b2ae3d27d4eb4fL;
    private static final long PRIME_3 = 0x165667b19e3779f9L;
    private static final long PRIME_MX1 = 0x165667919e3779f9L;
    private static final long PRIME_MX2 = 0x9fb21c651e98df25L;
    /** The start of the default secret, as little-endian words. */
    private static final long[] SECRET = {
        0xbe4ba423396cfeb8L, 0x1cad21f72c81017cL, 0xdb979083e96dd4deL, 0x1f67b3b7a4a44072L,
        0x78e5c0cc4ee679cbL, 0x2172ffcc7dd05a82L, 0x8e2443f7744608b8L,
    };

    private Xxh3() {}

    static long hash(byte[] key) {
        ByteBuffer input = Bytes.littleEndian(key);
        int length = key.length;
        if (length <= 3) {
            int combined = key[length / 2] << 24 | (key[0] & 0xff) << 16 | length << 8 | key[length - 1] & 0xff;
            long hash = Integer.toUnsignedLong(combined ^ (int) SECRET[0] ^ (int) (SECRET[0] >>> 32));
            return xorShift(xorShift(xorShift(hash, 33) * PRIME_2, 29) * PRIME_3, 32);
        }
        if (length <= 8) {
            long hash = (long) input.getInt(0) << 32 | Integer.toUnsignedLong(input.getInt(length - 4));
            hash ^= SECRET[1] ^ SECRET[2];
            hash = (hash ^ Long.rotateLeft(hash, 49) ^ Long.rotateLeft(hash, 24)) * PRIME_MX2;
            return xorShift((hash ^ ((hash >>> 35) + length)) * PRIME_MX2, 28);
        }
        if (length <= 16) {
            long low = input.getLong(0) ^ SECRET[3] ^ SECRET[4];
            long high = input.getLong(length - 8) ^ SECRET[5] ^ SECRET[6];
            return avalanche(length + Long.reverseBytes(low) + high + fold(low, high));
        }
        return avalanche(length * PRIME_1 + fold(input.getLong(0) ^ SECRET[0], input.getLong(8) ^ SECRET[1])
            + fold(input.getLong(length - 16) ^ SECRET[2], input.getLong(length - 8) ^ SECRET[3]));
    }

    /** The XOR of the halves of the unsigned 128-bit product. */
    private static long fold(long left, long right) {
        long high = Math.multiplyHigh(left, right) + (left >> 63 & right) + (right >> 63 & left);
        return high ^ (left * right);
    }

    private static long avalanche(long hash) {
        return xorShift(xorShift(hash, 37) * PRIME_MX1, 32);
    }

    private static long xorShift(long hash, int bits) {
        return hash ^ hash >>> bits;
    }
}
