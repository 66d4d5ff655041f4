// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import static violet.client.Violet.ITEM_VALUE_BYTES_MAX;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import violet.client.Violet.Operation;
import violet.client.Violet.TimedOutException;

/** The requests of one method call, which share a deadline. */
final class Call {
    final List<Request> requests = new ArrayList<>();
    long startMs;
    int unfinished;
    /** Checks the longest value against a stream's greeting, and is never sent. Null once that has passed. */
    Request sizeCheck;
    /** Requests that wait for the size check. */
    final List<Request> held = new ArrayList<>();
    /** The last ignored refusal or broken stream, for the message of a timeout. */
    String obstacle;
    /** Which members the last node that refused an item command lacks, for the message of the final error. */
    String itemRefusal;
    /** Set if the call failed as a whole. */
    RuntimeException failure;
    /** Runs on the I/O thread; null on the caller's own engine. */
    Runnable onDone;
    /** The queues that order its requests. Futures share them, but blocking calls do not wait for each other. */
    Map<ByteBuffer, KeyQueue> keys;
    private int longestValueBytes;
    boolean hasDeferred;
    boolean hasFuture;
    /** It was cancelled or interrupted. The caller sets this, so it holds before the I/O thread ends the call. */
    volatile boolean isAbandoned;
    /** The requests that its one write stands for, if it is a merge. */
    List<Request> merged = List.of();
    /** It began in an outage, and runs only if a probe is answered. */
    boolean isProbing;
    /** When it stops waiting for that; never before its probes are sent. */
    long probeEndMs = Clock.NEVER;

    Call(List<? extends Operation<?>> operations) {
        for (Operation<?> operation : operations) {
            add(operation.command).wantsOnlyValue = Operation.VALUE.equals(operation.conclude);
        }
    }

    Request add(Command command) {
        if (longestValueBytes < command.valueBytes()) {
            longestValueBytes = command.valueBytes();
            sizeCheck = ITEM_VALUE_BYTES_MAX < longestValueBytes ? new Request(this, command) : null;
        }
        requests.add(new Request(this, command));
        return requests.get(unfinished++);
    }

    boolean isBulk() {
        return Protocol.BATCH_REQUESTS_MAX < requests.size();
    }

    boolean hasTimedOut() {
        return failure instanceof TimedOutException
            || requests.stream().allMatch(request -> request.error instanceof TimedOutException);
    }

    /** Gives the errors this thread's stack instead of the I/O thread's. No other call shares them. */
    void adoptErrors() {
        if (failure != null) {
            failure.fillInStackTrace();
        }
        Throwable last = null;
        for (Request request : requests) {
            if (request.error != null && request.error != last) {
                last = request.error.fillInStackTrace();
            }
        }
    }

    /** Moves the deferred requests to a new call, whose results then appear in this one. */
    Call takeDeferred() {
        Call rest = new Call(List.of());
        for (int place = 0; place < requests.size(); place++) {
            Request request = requests.get(place);
            if (request.isDeferred) {
                requests.set(place, rest.add(request.command));
                requests.get(place).needsStream = request.needsStream;
            }
        }
        return rest;
    }
}
