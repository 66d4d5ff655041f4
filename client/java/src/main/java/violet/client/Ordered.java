// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.util.Collection;
import java.util.Map;

/** Uses insertion-ordered collections as queues. */
final class Ordered {
    private Ordered() {}

    static <T> T first(Collection<T> ordered) {
        return ordered.iterator().next();
    }

    /** Adds to an insertion-ordered map, and drops the oldest entry beyond the limit. */
    static <K, V> void putBounded(Map<K, V> map, K key, V value, int entriesMax) {
        map.put(key, value);
        if (entriesMax < map.size()) {
            map.remove(first(map.keySet()));
        }
    }
}
