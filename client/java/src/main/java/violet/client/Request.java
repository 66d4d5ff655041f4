// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.net.SocketAddress;
import java.nio.ByteBuffer;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import violet.client.Violet.RefusedException;
import violet.client.Violet.Status;
import violet.client.Violet.VioletException;

/** The progress of one operation. It keeps its ID in and out of batches, so that it is executed once. */
final class Request {
    final Call call;
    /** It becomes its fallback if the server takes no items. */
    Command command;
    ByteBuffer id;
    /** Its position among the writes of its session. */
    int sequence;
    Reply reply;
    VioletException error;
    boolean isOpen = true;
    boolean isAdmitted;
    /** Null until it is ready for admission. */
    Traffic traffic;
    /** It is a read whose caller wants no metadata. */
    boolean wantsOnlyValue;
    /** What is sent in its place, or null. */
    Merge merge;
    /** The servers in the order in which they are tried. */
    List<Server> servers;
    int turn;
    int sent;
    int pauses;
    /** Overload replies after which it went to the next server without a pause. */
    int skippedPauses;
    /** The last moment at which a write may be resent. */
    long sendByMs = Clock.NEVER;

    /** Built on first use. */
    byte[] datagram;
    /** The queue in which it waits for room in the window. */
    Deque<Request> lane;
    Flight flight;
    /** When the retry schedule began. An overload pause restarts it. */
    long scheduleStartMs = Clock.NEVER;
    int timeouts;
    boolean isAlone;
    /** It has been in a batch that timed out, so its duration says nothing about lone requests. */
    boolean wasInLostBatch;
    /** It is a write whose own bytes were sent, not only a hello. */
    boolean hasLeft;
    /** The server that has yet to answer the latest copy of such a write, or null. */
    SocketAddress awaited;
    /** It is a write with a copy that went unanswered. */
    boolean mayHaveExecuted;
    /** The last unauthenticated refusal from each server; null before the first. */
    Map<SocketAddress, Integer> refusals;
    /** The server that did not answer its batch. */
    SocketAddress silentBatchServer;
    /** It was resent early because the server list changed. */
    boolean wasRedirected;
    /** The ID of its own batch in pieces that has just timed out. The retry reuses it, so a late refusal counts. */
    ByteBuffer batchId;

    /** It is a read whose value was too long for datagrams. */
    boolean needsStream;
    int streamMoves;
    /** The engine of its blocking call has left it to an I/O thread. No copy of it was executed. */
    boolean isDeferred;
    /** Null unless it travels over TCP. */
    Transfer transfer;
    /** Why it travels as a datagram although it exceeds the limit. */
    String streamFailure;
    /** It is a read that returns to the streams if the value does not fit that datagram. */
    boolean canReturnToStreams;

    Request(Call call, Command command) {
        this.call = call;
        this.command = command;
    }

    Server server() {
        return servers.get(turn % servers.size());
    }

    /** It is false as soon as a caller gives up, before the engine ends the request or dissolves its merge. */
    boolean isAwaited() {
        if (!hasLeft && !call.merged.isEmpty()
                && call.merged.stream().anyMatch(part -> part.isOpen && part.command.isWrite && !part.isAwaited())) {
            return false;
        }
        return isOpen && !call.isAbandoned;
    }

    boolean isInSession() {
        return command.isWrite && this != call.sizeCheck;
    }

    byte[] datagram() {
        datagram = datagram == null ? Wire.envelope(id.array(), command.payload()) : datagram;
        return datagram;
    }

    void onSent(Server server) {
        if (command.isWrite) {
            hasLeft = true;
            mayHaveExecuted |= awaited != null;
            awaited = server.address;
        }
    }

    /** Takes back an attempt that was cut from a stream's output. */
    void onUnsent(Server server) {
        transfer.asked.remove(server.address);
        if (--sent == transfer.tooLate) {
            // No copy can execute.
            sendByMs = Clock.NEVER;
            awaited = null;
            hasLeft &= 0 < sent;
            transfer.firstSentAtMs = Clock.NEVER;
        }
    }

    /** Notes that a server did not execute its copy. */
    void onRejected(Server server) {
        awaited = server.address.equals(awaited) ? null : awaited;
    }

    /** Whether a credible refusal shows that no copy was executed. */
    boolean isSettledBy(int refusal) {
        return refusal == Protocol.READ_ONLY_KEY || !mayHaveExecuted && awaited == null;
    }

    /** Records a refusal. Returns the server's previous one, or 0. */
    int swapRefusal(Server server, int refusal) {
        refusals = refusals == null ? new HashMap<>() : refusals;
        return Objects.requireNonNullElse(refusals.put(server.address, refusal), 0);
    }

    Reply result() {
        if (error != null) {
            throw error;
        }
        if (reply.status == Status.UNKNOWN_COMMAND
                && (command.code == Protocol.ITEM || command.code == Protocol.SCAN)) {
            String feature =
                command.code == Protocol.SCAN ? "scan" : "items (TTLs, counters, long keys and large values)";
            throw new RefusedException(reply, "the server does not support " + feature);
        }
        if (reply.status == Status.INVALID_VALUE && streamFailure != null) {
            throw new RefusedException(reply, "the value is too large for a datagram, and " + streamFailure);
        }
        return reply;
    }
}
