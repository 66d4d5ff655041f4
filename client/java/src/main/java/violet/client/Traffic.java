// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

/** Kinds of requests that never wait for each other. Each has its own admission, batches and streams. */
enum Traffic {
    SHORT_READ, SHORT_WRITE, LONG_READ, LONG_WRITE, BULK_READ, BULK_WRITE;

    static final int COUNT = values().length;

    static Traffic of(Request request, boolean isLong, boolean isLarge) {
        boolean isWrite = request.command.isWrite;
        if (isLarge || request.call.isBulk() || isLong && 1 < request.call.requests.size()) {
            return isWrite ? BULK_WRITE : BULK_READ;
        }
        return isLong ? (isWrite ? LONG_WRITE : LONG_READ) : isWrite ? SHORT_WRITE : SHORT_READ;
    }

    boolean isWrite() {
        return this == SHORT_WRITE || this == LONG_WRITE || this == BULK_WRITE;
    }
}
