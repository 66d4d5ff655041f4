// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.io.IOException;
import java.net.ProtocolFamily;
import java.net.StandardProtocolFamily;
import java.nio.ByteBuffer;
import java.nio.channels.DatagramChannel;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.locks.LockSupport;

/** The probes of one address family, which find out whether a cluster listens on it. */
final class Probes implements AutoCloseable {
    /** The most addresses of each family that are probed. */
    private static final int ADDRESSES_MAX = 8;
    /** The longest wait for an answer. It exceeds the round trip between continents. */
    private static final long WAIT_MS_MAX = 500;
    private static final long RESEND_EVERY_MS = 100;
    private static final long POLL_EVERY_NANOS = 1_000_000;

    /** Connected, so that they report ICMP errors. A socket is closed at its first error. */
    private final List<DatagramChannel> sockets = new ArrayList<>();
    private boolean hasAnswer;

    Probes(List<Server> servers) {
        servers.stream().limit(ADDRESSES_MAX).forEach(server -> {
            DatagramChannel socket = null;
            try {
                socket = DatagramChannel.open();
                socket.connect(server.address).configureBlocking(false);
                sockets.add(socket);
            } catch (IOException | IllegalArgumentException unreachable) {
                // The latter means that this host has no IPv6.
                discard(socket);
            }
        });
    }

    /** IPv4 if a server answers on it, or else IPv6 if one does, or else null. */
    static ProtocolFamily answeringFamily(Probes ipv4, Probes ipv6) {
        byte[] id = new byte[16];
        ThreadLocalRandom.current().nextBytes(id);
        // A server of the raw format reads its command from this byte of the envelope's ID.
        id[14] = Protocol.IS_ALIVE;
        byte[] request = Wire.envelope(id, Wire.payload(Protocol.IS_ALIVE, null, null));
        long start = Clock.nowMs();
        long sendAtMs = start;
        while (Clock.nowMs() < start + WAIT_MS_MAX) {
            byte[] due = sendAtMs <= Clock.nowMs() ? request : null;
            sendAtMs += due == null ? 0 : RESEND_EVERY_MS;
            ipv6.step(due);
            if (ipv6.hasFailed()) {
                return null;
            }
            ipv4.step(due);
            if (ipv4.hasAnswer) {
                return StandardProtocolFamily.INET;
            }
            if (ipv6.hasAnswer && ipv4.hasFailed()) {
                break;
            }
            LockSupport.parkNanos(POLL_EVERY_NANOS);
        }
        return ipv6.hasAnswer ? StandardProtocolFamily.INET6 : null;
    }

    /** Sends the request unless it is null, and looks for an answer. A refusal is one too. */
    private void step(byte[] request) {
        sockets.removeIf(socket -> {
            try {
                if (request != null) {
                    socket.write(ByteBuffer.wrap(request));
                }
                hasAnswer |= 0 < socket.read(ByteBuffer.allocate(512));
                return false;
            } catch (IOException refused) {
                discard(socket);
                return true;
            }
        });
    }

    private boolean hasFailed() {
        return !hasAnswer && sockets.isEmpty();
    }

    @Override
    public void close() {
        sockets.forEach(Probes::discard);
    }

    private static void discard(DatagramChannel socket) {
        try {
            if (socket != null) {
                socket.close();
            }
        } catch (IOException ignored) {
            // Nothing more is sent on it.
        }
    }
}
