// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.nio.charset.StandardCharsets;
import java.util.Optional;
import java.util.OptionalLong;
import violet.client.Violet.Item;
import violet.client.Violet.NumberLostException;
import violet.client.Violet.RefusedException;
import violet.client.Violet.Status;
import violet.client.Violet.VioletException;

/** Turns a reply into a call's result or exception. */
final class Replies {
    /** The most that an error repeats of the cause of an item refusal. No node sends more. */
    private static final int CAUSE_BYTES_MAX = 400;

    private Replies() {}

    static boolean succeed(Reply reply) {
        if (reply.status != Status.SUCCESS) {
            throw new RefusedException(reply.server, reply.status);
        }
        return true;
    }

    static boolean wasThere(Reply reply) {
        return reply.status != Status.NO_SUCH_KEY && succeed(reply);
    }

    static Optional<byte[]> value(Reply reply) {
        return wasThere(reply) ? Optional.of(reply.isItem ? new Item(reply).value : reply.value) : Optional.empty();
    }

    static Optional<Item> item(Reply reply) {
        return wasThere(reply) ? Optional.of(new Item(reply)) : Optional.empty();
    }

    static OptionalLong tokenUnless(int status, Reply reply) {
        return reply.status == status ? OptionalLong.empty() : OptionalLong.of(new Item(reply).token);
    }

    static OptionalLong numberIfThere(Reply reply) {
        return wasThere(reply) ? OptionalLong.of(number(reply)) : OptionalLong.empty();
    }

    static boolean hasMatched(Reply reply) {
        return reply.status != Status.CONFLICT && wasThere(reply);
    }

    static long number(Reply reply) {
        succeed(reply);
        byte[] digits = reply.value.length == 0 ? reply.value : new Item(reply).value;
        if (digits.length == 0) {
            throw new NumberLostException(reply.server);
        }
        try {
            return Long.parseUnsignedLong(new String(digits, StandardCharsets.US_ASCII));
        } catch (NumberFormatException notDecimal) {
            throw malformed(reply);
        }
    }

    static String answered(String server, int code) {
        return server + " answered: " + Protocol.REFUSALS.getOrDefault(code, Status.name(code));
    }

    /** Describes an overload reply whose value says which members the server lacks. */
    static String itemRefusal(Reply reply) {
        int length = Math.min(reply.value.length, CAUSE_BYTES_MAX);
        String cause = new String(reply.value, 0, length, StandardCharsets.US_ASCII).replaceAll("[^ -~]", "");
        return reply.server + " refuses items: " + cause + "; `violet-client health` shows what to do";
    }

    static VioletException malformed(Reply reply) {
        return new VioletException(reply.server + " sent a malformed reply", null);
    }
}
