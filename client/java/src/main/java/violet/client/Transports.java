// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import static violet.client.Violet.ITEM_VALUE_BYTES_MAX;

import violet.client.Violet.Item;

/** Chooses between datagrams and streams for all engines of a client. */
final class Transports {
    /** Fits the smallest IPv6 MTU, so it needs no IP fragments. */
    static final int NETWORK_DATAGRAM_BYTES = 1_232;
    /** Below macOS's default limit of 9,216 bytes. */
    private static final int LOOPBACK_DATAGRAM_BYTES = 8_192;
    /** How long to avoid batches or streams after a server lacked them. It may be starting. */
    static final long FEATURE_RETRY_INTERVAL_MS = 10_000;
    /** The longest value of an item that uses pieces while there is no stream. */
    static final int PIECED_VALUE_BYTES_MAX = 16 << 10;
    /** After so many silent attempts, the path may be dropping long datagrams. */
    private static final int NARROW_AFTER_ATTEMPTS = 2;
    private static final long NARROW_FOR_MS = 30_000;
    /** About what TCP sends in its first round trip, also after a pause. */
    private static final int INITIAL_WINDOW_BYTES = 12_000;
    /** What slow start needs for a value that fits datagrams, with one to spare. */
    private static final int SLOW_START_ROUND_TRIPS = 4;
    /** Up to this RTT, a stream's limited send buffer still carries about 500 Mbit/s. */
    private static final long NEAR_MS_MAX = 4;
    /** The bytes of names in a page of a scan. A timeout halves them, until there was none for a while. */
    private static final int PAGE_BYTES_MIN = 7_680;
    private static final int PAGE_BYTES_MAX = 48 << 10;
    private static final long PAGE_REDUCED_FOR_MS = 30_000;

    private final Violet client;
    /** How long a request waits for a stream to open, if datagrams can carry it. Tests raise it. */
    long openingMsMax = 100;
    /** How long the last stream took to open. */
    volatile long openingMs;
    private volatile long narrowUntilMs;
    /** A long reply was lost shortly before. */
    volatile long congestedUntilMs;
    private volatile int reducedPageBytes;
    private volatile long pageReducedUntilMs;
    final Lengths lengths = new Lengths();

    Transports(Violet client) {
        this.client = client;
    }

    int pageBytes(long now) {
        return now < pageReducedUntilMs ? reducedPageBytes : PAGE_BYTES_MAX;
    }

    void onPageLost(long now) {
        reducedPageBytes = Math.max(pageBytes(now) / 2, PAGE_BYTES_MIN);
        pageReducedUntilMs = now + PAGE_REDUCED_FOR_MS;
    }

    void onSilence(int attempts, long now) {
        if (NARROW_AFTER_ATTEMPTS <= attempts) {
            narrowUntilMs = now + NARROW_FOR_MS;
        }
    }

    boolean isNarrow(long now) {
        return now < narrowUntilMs;
    }

    /** Whether datagrams must avoid IP fragments. */
    boolean isLimited(long now) {
        return 0 < client.datagramBytes || !client.isLoopback || isNarrow(now);
    }

    int datagramBytesMax(long now) {
        int bytes =
            0 < client.datagramBytes ? client.datagramBytes
                : client.isLoopback ? LOOPBACK_DATAGRAM_BYTES : NETWORK_DATAGRAM_BYTES;
        return isNarrow(now) ? Math.min(bytes, NETWORK_DATAGRAM_BYTES) : bytes;
    }

    boolean isOversized(Command command, long now) {
        int bytes = command.code == Protocol.ITEM ? command.field.length : command.bytes() + Wire.PUT_OVERHEAD_BYTES;
        return isLimited(now) && datagramBytesMax(now) < client.protectionBytes + Wire.ENVELOPE_BYTES_MAX + bytes;
    }

    private boolean isLongReply(int valueBytes, long now) {
        return isLimited(now) && datagramBytesMax(now) < Wire.REPLY_OVERHEAD_BYTES + Item.HEAD_BYTES + valueBytes;
    }

    /** Whether an item write fits neither a datagram nor pieces. */
    boolean needsFragments(Command command, long now) {
        return command.code == Protocol.ITEM && isOversized(command, now)
            && (PIECED_VALUE_BYTES_MAX < command.valueBytes() || now < client.piecesFromMs);
    }

    int valueBytes(Command command) {
        return command.isGet() ? lengths.predict(command.checksum) : command.valueBytes();
    }

    void onRead(Command command, int valueBytes, long now) {
        lengths.onRead(command.checksum, valueBytes, isLongReply(valueBytes, now));
    }

    Traffic traffic(Request request, long now) {
        int bytes = valueBytes(request.command);
        boolean isLong = request.command.isWrite ? isOversized(request.command, now) : isLongReply(bytes, now);
        return Traffic.of(request, isLong, ITEM_VALUE_BYTES_MAX < bytes || needsFragments(request.command, now));
    }

    boolean needsStream(Request request, long now) {
        return request.needsStream || ITEM_VALUE_BYTES_MAX < request.command.valueBytes()
            || needsFragments(request.command, now) && client.streamsFromMs <= now;
    }

    /** Whether a stream is better for a request that datagrams could carry. */
    boolean prefersStream(Request request, long now) {
        Command command = request.command;
        // Only datagrams carry a fallback, and only a read can return to them.
        boolean mayStream = command.code == Protocol.ITEM
            && (command.fallbackCode == 0 || !command.isWrite && client.isViolet() && client.itemsFromMs <= now);
        if (!mayStream || now < client.streamsFromMs) {
            return false;
        }
        int bytes = valueBytes(command);
        if (ITEM_VALUE_BYTES_MAX < bytes || request.call.isBulk() && isLimited(now)) {
            return true;
        }
        // Futures share one window for datagrams, which would cost them more on a long path.
        boolean affordsSlowStart = SLOW_START_ROUND_TRIPS * client.timeouts.distanceMs() < client.deadlineMs
            || request.call.hasFuture && bytes <= INITIAL_WINDOW_BYTES;
        return affordsSlowStart && (command.isWrite ? isOversized(command, now) : isLongReply(bytes, now));
    }

    /** Sends what fits datagrams over UDP for a while, or until a stream opens. */
    void avoidStreams(String cause, long now) {
        if (client.streamsFromMs == 0) {
            client.log.debug("falling back to UDP: " + cause);
        }
        client.streamsFromMs = now + FEATURE_RETRY_INTERVAL_MS;
    }

    boolean isNear(Server server) {
        return Distances.isLoopback(server)
            || client.timeouts.distanceMs() <= NEAR_MS_MAX && !client.router.distances.differ();
    }

    boolean usesStreams(Call call) {
        for (Request request : call.requests) {
            if (needsStream(request, call.startMs) || prefersStream(request, call.startMs)) {
                return true;
            }
        }
        return false;
    }

    /** It is 0 if the last stream failed or opened too slowly. The next one then opens in the background. */
    long openingWaitMs(boolean hasWorkingStream, long now) {
        if (client.deadlineMs == Clock.NEVER && (hasWorkingStream || now < congestedUntilMs)) {
            // A full link delays the opening, and datagrams would make that worse.
            return client.timeouts.fallBackMs;
        }
        long waitMs = Math.min(openingMsMax, Math.min(client.timeouts.shareMs, client.timeouts.outageMs) / 2);
        return client.streamsFromMs == 0 && Math.max(openingMs, 2 * client.timeouts.floorMs()) <= waitMs ? waitMs : 0;
    }
}
