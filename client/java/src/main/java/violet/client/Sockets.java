// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.io.Closeable;
import java.io.IOException;
import java.net.StandardSocketOptions;
import java.nio.channels.DatagramChannel;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.util.LinkedHashMap;
import java.util.Map;

/**
 * An engine's UDP sockets, which are not connected, because any member may reply. One that hears nothing is
 * replaced, since a NAT or load balancer may have a stale entry for its port. It is read until its calls end.
 */
final class Sockets {
    private static final int SOCKET_BUFFER_BYTES = 1 << 20;
    static final int RETIRED_MAX = 8;
    private static final int SILENT_ATTEMPTS_MAX = 3;
    /** Between replacements while the silence lasts. The retired sockets then cover a whole retry schedule. */
    private static final long REPLACE_INTERVAL_MS = 1_000;

    DatagramChannel current;
    /** When each was replaced, oldest first. */
    final Map<DatagramChannel, Long> retired = new LinkedHashMap<>();
    /** Consecutive attempts, of any calls, during which nothing arrived. */
    int silentAttempts;
    private final Selector selector;
    /** An attempt that was sent earlier overlaps a reply or a counted attempt. */
    private long countFromMs;
    private long replaceFromMs;

    Sockets(Selector selector) throws IOException {
        this.selector = selector;
        current = open();
    }

    private DatagramChannel open() throws IOException {
        DatagramChannel socket = DatagramChannel.open();
        try {
            socket.bind(null).configureBlocking(false).register(selector, SelectionKey.OP_READ);
            try {
                return resize(socket, SOCKET_BUFFER_BYTES);
            } catch (IOException refused) {
                // Some systems refuse a size that Linux would cap.
                return resize(socket, Protocol.DATAGRAM_BYTES_MAX);
            }
        } catch (IOException error) {
            closeQuietly(socket);
            throw error;
        }
    }

    private static DatagramChannel resize(DatagramChannel socket, int bytes) throws IOException {
        socket.setOption(StandardSocketOptions.SO_RCVBUF, bytes);
        return socket.setOption(StandardSocketOptions.SO_SNDBUF, bytes);
    }

    void onHeard(long now) {
        silentAttempts = 0;
        countFromMs = now;
        replaceFromMs = 0;
    }

    void onSilence(long sentAtMs, long now) {
        if (sentAtMs < countFromMs) {
            return;
        }
        countFromMs = now;
        if (++silentAttempts < SILENT_ATTEMPTS_MAX || now < replaceFromMs) {
            return;
        }
        try {
            DatagramChannel old = current;
            current = open();
            retired.put(old, now);
            silentAttempts = 0;
            replaceFromMs = now + REPLACE_INTERVAL_MS;
            closeRetired(0);
        } catch (IOException noSocket) {
            // The next silent attempt tries again.
        }
    }

    /** Closes the sockets that were replaced before this time, and the oldest beyond the limit. */
    void closeRetired(long beforeMs) {
        while (!retired.isEmpty() && (RETIRED_MAX < retired.size() || Ordered.first(retired.values()) < beforeMs)) {
            closeQuietly(Ordered.first(retired.keySet()));
            retired.remove(Ordered.first(retired.keySet()));
        }
    }

    static void closeQuietly(Closeable resource) {
        try {
            resource.close();
        } catch (IOException ignored) {
            // No result depends on it.
        }
    }
}
