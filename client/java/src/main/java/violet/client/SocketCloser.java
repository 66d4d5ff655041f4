// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.util.ArrayList;

/** Closes a selector and its sockets. Its keys have no attachments, which would keep the engine reachable. */
final class SocketCloser implements Runnable {
    private final Selector selector;

    SocketCloser(Selector selector) {
        this.selector = selector;
    }

    @Override
    public void run() {
        for (SelectionKey key : new ArrayList<>(selector.keys())) {
            Sockets.closeQuietly(key.channel());
        }
        Sockets.closeQuietly(selector);
    }
}
