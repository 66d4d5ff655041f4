// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.function.BiFunction;
import java.util.function.Function;
import java.util.stream.Collectors;
import violet.client.Violet.LengthException;
import violet.client.Violet.Operation;
import violet.client.Violet.Value;

/** Checks the arguments of calls, and turns those of multi-key calls into operations. */
final class Arguments {
    private Arguments() {}

    static <T> List<T> forKeys(byte[][] keys, Function<byte[], T> create) {
        return Arrays.stream(keys).map(create).collect(Collectors.toList());
    }

    static <T> List<T> forEntries(Map<String, ?> values, BiFunction<byte[], byte[], T> create) {
        List<T> operations = new ArrayList<>();
        values.forEach((key, value) -> {
            if (!(value instanceof byte[] || value instanceof String)) {
                throw new IllegalArgumentException("values are byte[] or String, not " + value.getClass().getName());
            }
            operations.add(create.apply(
                Bytes.utf8(key), value instanceof String ? Bytes.utf8((String) value) : (byte[]) value));
        });
        return operations;
    }

    static <T> List<T> forEntries(byte[][] keys, byte[][] values, BiFunction<byte[], byte[], T> create) {
        if (keys.length != values.length) {
            throw new IllegalArgumentException(keys.length + " keys and " + values.length + " values");
        }
        List<T> operations = new ArrayList<>();
        for (int place = 0; place < keys.length; place++) {
            operations.add(create.apply(keys[place], values[place]));
        }
        return operations;
    }

    static BiFunction<byte[], byte[], Operation<Long>> setter(Duration ttl) {
        return (key, value) -> Operation.set(key, Value.of(value).ttl(ttl));
    }

    static void checkKey(byte[] key, int bytesMax) {
        if (key.length < 1 || bytesMax < key.length) {
            throw new LengthException("the key has " + key.length + " bytes; 1 to " + bytesMax + " are allowed");
        }
    }

    static void checkLength(String what, byte[] bytes, int bytesMax) {
        if (bytesMax < bytes.length) {
            String allowed = "at most " + bytesMax + " are allowed";
            throw new LengthException("the " + what + " has " + bytes.length + " bytes; " + allowed);
        }
    }
}
