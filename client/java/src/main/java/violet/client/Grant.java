// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import javax.crypto.Mac;

/** A node's cookie, and the key to seal with if the node asked for one. */
final class Grant {
    final byte[] cookie;
    final Mac key;
    final long receivedAtMs;
    int counter;

    Grant(byte[] cookie, Mac key, long receivedAtMs) {
        this.cookie = cookie;
        this.key = key;
        this.receivedAtMs = receivedAtMs;
    }
}
