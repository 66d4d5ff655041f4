// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.net.SocketAddress;

/** Names the queue or stream for one kind of traffic to one server. */
final class Lane {
    private final SocketAddress address;
    final Traffic traffic;

    Lane(Server server, Traffic traffic) {
        address = server.address;
        this.traffic = traffic;
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Lane && traffic == ((Lane) other).traffic && address.equals(((Lane) other).address);
    }

    @Override
    public int hashCode() {
        return address.hashCode() * Traffic.COUNT + traffic.ordinal();
    }
}
