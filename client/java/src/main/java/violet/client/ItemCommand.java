// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import static violet.client.Violet.ITEM_KEY_BYTES_MAX;
import static violet.client.Violet.KEY_BYTES_MAX;
import static violet.client.Violet.LARGE_VALUE_BYTES_MAX;
import static violet.client.Violet.NO_EXPIRY;

import java.nio.ByteBuffer;
import java.time.Duration;
import violet.client.Violet.Value;

/** Checks the arguments of an item command and encodes it. */
final class ItemCommand {
    static final int HEAD_BYTES = 39;
    static final int OPTIONS_AT = 1;
    static final int TOKEN_AT = 15;
    static final int DELTA_AT = 23;
    static final int INITIAL_AT = 31;
    static final int HAS_INITIAL = 1;
    private static final int HAS_TTL = 2;
    /** 1,000 years. */
    private static final Duration TTL_MAX = Duration.ofDays(365_000);

    private final Verb verb;
    private byte[] bytes = {};
    private int options;
    private int flags;
    private long ttlMs;
    private long token;
    private long delta;
    private long initial;
    private int fallbackCode;

    ItemCommand(Verb verb) {
        this.verb = verb;
    }

    ItemCommand value(Value value) {
        Arguments.checkLength("value", value.bytes, LARGE_VALUE_BYTES_MAX);
        bytes = value.bytes;
        flags = value.flags;
        return ttl(value.ttl);
    }

    ItemCommand ttl(Duration ttl) {
        if (ttl.equals(NO_EXPIRY)) {
            return this;
        }
        if (ttl.isNegative() || ttl.isZero() || 0 < ttl.compareTo(TTL_MAX)) {
            throw new IllegalArgumentException(
                "the TTL is " + ttl + "; it must be positive and at most 365000 days, or NO_EXPIRY");
        }
        options |= HAS_TTL;
        ttlMs = Math.max(1, ttl.toMillis());
        return this;
    }

    ItemCommand token(long token) {
        // On the wire, 0 would make the write unconditional.
        if (token == 0) {
            throw new IllegalArgumentException("the token is 0, which no item has");
        }
        this.token = token;
        return this;
    }

    ItemCommand delta(long delta) {
        this.delta = notNegative("delta", delta);
        return this;
    }

    ItemCommand initial(long initial) {
        options |= HAS_INITIAL;
        this.initial = notNegative("initial value", initial);
        return this;
    }

    /** Names the plain command for a server that takes no items. It counts only for a key that fits it. */
    ItemCommand fallback(int code) {
        fallbackCode = code;
        return this;
    }

    Command build(byte[] key) {
        Arguments.checkKey(key, ITEM_KEY_BYTES_MAX);
        ByteBuffer field = Bytes.littleEndian(new byte[HEAD_BYTES + key.length + bytes.length]);
        field.put((byte) verb.ordinal()).put((byte) options).put((byte) key.length).putInt(flags);
        field.putLong(ttlMs).putLong(token).putLong(delta).putLong(initial).put(key).put(bytes);
        return new Command(
            Protocol.ITEM, key, field.array(), verb != Verb.GET, key.length <= KEY_BYTES_MAX ? fallbackCode : 0);
    }

    /** The server would read a negative number as a very large one. */
    private static long notNegative(String name, long number) {
        if (number < 0) {
            throw new IllegalArgumentException("the " + name + " is " + number + "; it must not be negative");
        }
        return number;
    }
}
