// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.net.InetSocketAddress;

/** One server of the list. */
final class Server {
    final String name;
    final InetSocketAddress address;

    Server(String name, InetSocketAddress address) {
        this.name = name;
        this.address = address;
    }
}
