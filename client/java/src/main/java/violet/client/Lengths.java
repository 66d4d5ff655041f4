// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import static violet.client.Violet.ITEM_VALUE_BYTES_MAX;

/**
 * Predicts the length of a value: the last one of its key, or else that of other unfamiliar keys if most were
 * long. Threads share it without a lock, because a wrong prediction costs only time.
 */
final class Lengths {
    static final int KEYS_MAX = 8_192;
    /** A slot has the length, capped at this mask, below the upper half of the key's checksum. */
    private static final int LENGTH_MASK = 0xffff;
    /** A long value raises the score by one, and a short one lowers it by this. From here on, it predicts. */
    private static final int SCORE_MIN = 2;

    private final int[] slots = new int[KEYS_MAX];
    private int score;
    private int longBytes;

    int predict(int checksum) {
        return knows(checksum) ? slots[checksum & KEYS_MAX - 1] & LENGTH_MASK : score < SCORE_MIN ? 0 : longBytes;
    }

    void onRead(int checksum, int bytes, boolean isLong) {
        // The datagram that finds a large value is cheap, so those need no guess.
        if (!knows(checksum) && bytes <= ITEM_VALUE_BYTES_MAX) {
            score = isLong ? Math.min(score + 1, 2 * SCORE_MIN) : Math.max(0, score - SCORE_MIN);
            longBytes = isLong ? bytes : longBytes;
        }
        record(checksum, bytes);
    }

    void record(int checksum, int bytes) {
        slots[checksum & KEYS_MAX - 1] = checksum & ~LENGTH_MASK | Math.min(bytes, LENGTH_MASK);
    }

    private boolean knows(int checksum) {
        return ((slots[checksum & KEYS_MAX - 1] ^ checksum) & ~LENGTH_MASK) == 0;
    }
}
