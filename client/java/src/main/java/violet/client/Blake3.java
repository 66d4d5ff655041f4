// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.nio.ByteBuffer;
import java.util.Arrays;

/** BLAKE3 for one chunk of 1 to 1,024 bytes, which covers every key. */
final class Blake3 {
    private static final int BLOCK_BYTES = 64;
    private static final int ROUNDS = 7;
    private static final int CHUNK_START = 1;
    private static final int CHUNK_END = 2;
    private static final int ROOT = 8;
    private static final int[] IV = {
        0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a, 0x510e527f, 0x9b05688c, 0x1f83d9ab, 0x5be0cd19,
    };
    private static final int[] PERMUTATION = {2, 6, 3, 10, 7, 0, 4, 13, 1, 11, 12, 5, 9, 14, 15, 8};

    private Blake3() {}

    static byte[] hash(byte[] input) {
        int[] chain = IV.clone();
        for (int start = 0; start < input.length; start += BLOCK_BYTES) {
            int length = Math.min(BLOCK_BYTES, input.length - start);
            int flags = (start == 0 ? CHUNK_START : 0) | (start + length == input.length ? CHUNK_END | ROOT : 0);
            int[] block = new int[16];
            Bytes.littleEndian(Arrays.copyOfRange(input, start, start + BLOCK_BYTES)).asIntBuffer().get(block);
            compress(chain, block, length, flags);
        }
        ByteBuffer hash = Bytes.littleEndian(new byte[chain.length * Integer.BYTES]);
        hash.asIntBuffer().put(chain);
        return hash.array();
    }

    private static void compress(int[] chain, int[] block, int length, int flags) {
        int[] state = Arrays.copyOf(chain, 16);
        System.arraycopy(IV, 0, state, 8, 4);
        state[14] = length;
        state[15] = flags;
        int[] previous = new int[block.length];
        for (int round = 0; round < ROUNDS; round++) {
            mix(state, 0, 4, 8, 12, block[0], block[1]);
            mix(state, 1, 5, 9, 13, block[2], block[3]);
            mix(state, 2, 6, 10, 14, block[4], block[5]);
            mix(state, 3, 7, 11, 15, block[6], block[7]);
            mix(state, 0, 5, 10, 15, block[8], block[9]);
            mix(state, 1, 6, 11, 12, block[10], block[11]);
            mix(state, 2, 7, 8, 13, block[12], block[13]);
            mix(state, 3, 4, 9, 14, block[14], block[15]);
            System.arraycopy(block, 0, previous, 0, block.length);
            for (int word = 0; word < block.length; word++) {
                block[word] = previous[PERMUTATION[word]];
            }
        }
        for (int word = 0; word < chain.length; word++) {
            chain[word] = state[word] ^ state[word + 8];
        }
    }

    /** The specification's function G. */
    private static void mix(int[] state, int a, int b, int c, int d, int first, int second) {
        state[a] += state[b] + first;
        state[d] = Integer.rotateRight(state[d] ^ state[a], 16);
        state[c] += state[d];
        state[b] = Integer.rotateRight(state[b] ^ state[c], 12);
        state[a] += state[b] + second;
        state[d] = Integer.rotateRight(state[d] ^ state[a], 8);
        state[c] += state[d];
        state[b] = Integer.rotateRight(state[b] ^ state[c], 7);
    }
}
