// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.net.StandardSocketOptions;
import java.nio.ByteBuffer;
import java.nio.channels.DatagramChannel;
import java.nio.channels.Selector;
import java.nio.channels.UnsupportedAddressTypeException;
import java.util.Arrays;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.Map;
import javax.crypto.Mac;

/** An engine's sockets with their cookies, which hold for any port. One thread uses it at a time. */
final class Channel {
    /** The largest congestion window. It fits a node's receive buffer at Linux's default limit. */
    private static final int WINDOW_BYTES_MAX = 128 << 10;

    final Sockets sockets;
    final ByteBuffer buffer = ByteBuffer.allocate(Protocol.DATAGRAM_BYTES_MAX);
    final Map<SocketAddress, Grant> grants = new HashMap<>();
    /** Nodes that answered a hello without asking for a key, and have refused nothing since. */
    final Map<SocketAddress, Server> openNodes = new LinkedHashMap<>();
    final int windowBytes;
    /** Null unless the client encrypts. It then replaces the grants. */
    final Encryption encryption;
    private final Mac clientKey;

    Channel(Selector selector, Mac clientKey, Encryption encryption) throws IOException {
        this.clientKey = clientKey;
        this.encryption = encryption;
        sockets = new Sockets(selector);
        // The kernel's bookkeeping also takes room. On Linux, Java reports only half of the buffer.
        windowBytes = Math.min(sockets.current.getOption(StandardSocketOptions.SO_RCVBUF) / 2, WINDOW_BYTES_MAX);
    }

    /** Reads a datagram into the buffer. Returns its sender, or null if none has arrived. */
    InetSocketAddress receive(DatagramChannel socket) {
        try {
            return (InetSocketAddress) socket.receive(buffer.clear());
        } catch (IOException nothing) {
            // Windows reports an ICMP error.
            return null;
        }
    }

    /** Whether a request must wait for the answer to a hello, so that its key and value do not leak. */
    boolean needsHello(Server server, long now) {
        if (encryption != null) {
            return !encryption.hasSession(server.address, now);
        }
        return clientKey != null && grant(server, now) == null && !openNodes.containsKey(server.address);
    }

    private Grant grant(Server server, long now) {
        Grant grant = grants.get(server.address);
        return grant != null && now - grant.receivedAtMs < Protocol.COOKIE_USED_FOR_MS ? grant : null;
    }

    /** Makes the next request start with a hello. A read-only key keeps its cookie for reads. */
    void onRefused(Server server, int status) {
        openNodes.remove(server.address);
        if (status != Protocol.READ_ONLY_KEY) {
            grants.remove(server.address);
        }
    }

    /** Sends a datagram behind a header. Without encryption, it is sealed if the server has issued a cookie. */
    void send(byte[] header, byte[] datagram, Server server, long now) throws IOException {
        Grant grant = grant(server, now);
        if (encryption != null) {
            datagram = encryption.protect(datagram, server.address, now);
        } else if (grant != null) {
            int ageMs = (int) (now - grant.receivedAtMs);
            datagram = Wire.seal(grant.key, ++grant.counter, ageMs, grant.cookie, datagram);
        }
        if (0 < header.length) {
            datagram = ByteBuffer.allocate(header.length + datagram.length).put(header).put(datagram).array();
        }
        try {
            // A full socket buffer drops the datagram, as the network might.
            sockets.current.send(ByteBuffer.wrap(datagram), server.address);
        } catch (UnsupportedAddressTypeException error) {
            throw new IOException("IPv6 is not available", error);
        }
    }

    /** Keeps the cookie of a refusal if this client has the proof that it asks for. Returns whether to resend. */
    boolean accept(Reply refusal, Server server, long now) {
        if (encryption != null) {
            return encryption.accept(refusal, server.address, now);
        }
        Mac key = refusal.status == Protocol.CLIENT_KEY_REQUIRED ? clientKey : null;
        if (refusal.value.length != Protocol.COOKIE_BYTES
                || key == null && refusal.status != Protocol.SOURCE_UNVERIFIED) {
            return false;
        }
        openNodes.remove(server.address);
        grants.values().removeIf(old -> Protocol.COOKIE_USED_FOR_MS <= now - old.receivedAtMs);
        Grant old = grants.get(server.address);
        if (old == null || !Arrays.equals(old.cookie, refusal.value)) {
            Grant grant = new Grant(refusal.value, key, now);
            // A duplicated refusal can bring back an earlier cookie, whose counters must not repeat.
            grant.counter = old == null ? 0 : Math.max(0, old.counter);
            grants.put(server.address, grant);
        }
        return true;
    }
}
