// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.util.LinkedHashSet;
import java.util.Set;

/** Orders the requests for one key: a write waits for all earlier ones, and a read for earlier writes. */
final class KeyQueue {
    final Set<Request> blocked = new LinkedHashSet<>();
    int running;
    private boolean isWriting;

    boolean tryStart(Request request) {
        if (0 < running && (isWriting || request.command.isWrite)) {
            return false;
        }
        running++;
        isWriting = request.command.isWrite;
        return true;
    }
}
