// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.time.Duration;
import java.util.Arrays;
import java.util.OptionalLong;
import java.util.UUID;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadLocalRandom;
import violet.client.Violet.InterruptedCallException;
import violet.client.Violet.Item;
import violet.client.Violet.LockLostException;
import violet.client.Violet.LockTimeoutException;
import violet.client.Violet.OverloadedException;
import violet.client.Violet.TimedOutException;
import violet.client.Violet.Value;
import violet.client.Violet.VioletException;

/** One acquisition of a lock. Its random value tells whether an unanswered write was executed. */
final class Lease {
    /**
     * A lock is stored with this much more than its TTL, to cover the time until the reply. A slower write is repeated
     * with twice as much.
     */
    private static final long ALLOWANCE_MS = 100;
    /** The most writes for one renewal or release. */
    private static final int WRITES_MAX = 8;
    /** The bounds of the pause between two attempts of a waiter. */
    private static final long POLL_MIN_MS = 2;
    private static final long POLL_MAX_MS = 50;
    private static final Duration LONGEST = Duration.ofDays(36_500);
    /** A cleanup looks for so long for an unanswered write that executes late. */
    private static final long LATE_WRITE_MAX_MS = 2_000;
    private static final long CLEANUP_PAUSE_MAX_MS = 500;
    /** An interrupted caller waits so long for its cleanup, because it may be about to close the client. */
    private static final long CLEANUP_WAIT_MS = 50;
    /** Limits the running cleanups, of which a thread that is interrupted all the time causes 50. Further locks expire. */
    private static final Semaphore CLEANUPS = new Semaphore(4096);

    private final Violet client;
    private final byte[] key;
    private final byte[] owner = Bytes.utf8(UUID.randomUUID().toString());
    private OptionalLong token = OptionalLong.empty();
    private long heldUntilMs;
    /** No write of the lock outlasts this time. */
    private long storedUntilMs = Long.MIN_VALUE;
    /** The stored token may differ from {@link #token}, because a write was not answered. */
    private boolean isInDoubt;
    private boolean isReleased;

    Lease(Violet client, byte[] key) {
        this.client = client;
        this.key = key.clone();
    }

    void acquire(Duration ttl, Duration timeout) {
        try {
            await(ttl, timeout);
        } catch (RuntimeException error) {
            cleanUpIfLeft();
            throw error;
        }
    }

    private void await(Duration ttl, Duration timeout) {
        if (timeout.isNegative()) {
            throw new IllegalArgumentException("the timeout is " + timeout + "; it must not be negative");
        }
        long giveUpAtMs = Clock.nowMs() + (0 < timeout.compareTo(LONGEST) ? LONGEST : timeout).toMillis();
        for (long pauseMs = POLL_MIN_MS; ; pauseMs = Math.min(2 * pauseMs, POLL_MAX_MS)) {
            VioletException unanswered = null;
            try {
                if (renew(ttl)) {
                    return;
                }
            } catch (TimedOutException | OverloadedException error) {
                unanswered = error;
            }
            long leftMs = giveUpAtMs - Clock.nowMs();
            if (leftMs <= 0) {
                throw unanswered == null ? new LockTimeoutException(timeout) : unanswered;
            }
            try {
                Thread.sleep(Math.min(leftMs, ThreadLocalRandom.current().nextLong(pauseMs / 2, pauseMs + 1)));
            } catch (InterruptedException interrupt) {
                Thread.currentThread().interrupt();
                throw new InterruptedCallException();
            }
        }
    }

    void extend(Duration ttl) {
        if (isReleased || token.isEmpty() || !renew(ttl)) {
            throw new LockLostException();
        }
    }

    void release() {
        if (isReleased) {
            return;
        }
        isReleased = true;
        boolean wasValid = Clock.nowMs() < heldUntilMs;
        boolean mayHaveHeld = false;
        // Calls fail unsent while the interrupt status is set.
        boolean wasInterrupted = Thread.interrupted();
        try {
            for (int writes = 0; writes < WRITES_MAX && token.isPresent(); writes++) {
                try {
                    if (client.removeItem(key, token.getAsLong())) {
                        token = OptionalLong.empty();
                        return;
                    }
                } catch (TimedOutException | OverloadedException unanswered) {
                    isInDoubt = true;
                    mayHaveHeld = true;
                }
                findToken();
            }
        } catch (TimedOutException | OverloadedException unanswered) {
            mayHaveHeld = true;
        } catch (InterruptedCallException interrupt) {
            isInDoubt = true;
            mayHaveHeld = true;
        } finally {
            cleanUpIfLeft();
            if (wasInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
        // It may also have expired while the removal was under way.
        if (!(wasValid && (mayHaveHeld || heldUntilMs <= Clock.nowMs()))) {
            throw new LockLostException();
        }
    }

    /** Hands this lease to a thread that removes the lock, if that may be stored although nobody holds it. */
    private void cleanUpIfLeft() {
        if ((token.isEmpty() && !isInDoubt) || !CLEANUPS.tryAcquire()) {
            return;
        }
        Thread cleanup = new Thread(this::cleanUp, "violet-lock-cleanup");
        cleanup.setDaemon(true);
        cleanup.start();
        if (Thread.interrupted()) {
            try {
                cleanup.join(CLEANUP_WAIT_MS);
            } catch (InterruptedException again) {
                // The cleanup goes on by itself.
            }
            Thread.currentThread().interrupt();
        }
    }

    /** Removes the lock as soon as the cluster answers. */
    private void cleanUp() {
        long lateUntilMs = Clock.nowMs() + LATE_WRITE_MAX_MS;
        try {
            for (long pauseMs = POLL_MIN_MS; Clock.nowMs() < storedUntilMs + LATE_WRITE_MAX_MS; ) {
                try {
                    boolean isLast = lateUntilMs <= Clock.nowMs();
                    OptionalLong stored = storedToken();
                    if ((stored.isEmpty() || client.removeItem(key, stored.getAsLong())) && isLast) {
                        return;
                    }
                } catch (TimedOutException | OverloadedException unanswered) {
                    // The next round tries again.
                }
                Thread.sleep(pauseMs);
                pauseMs = Math.min(2 * pauseMs, CLEANUP_PAUSE_MAX_MS);
            }
        } catch (InterruptedException | RuntimeException error) {
            // Any other error, such as that of a closed client, is final.
        } finally {
            CLEANUPS.release();
        }
    }

    /** Adds the lock, or renews it if it has a token. Returns whether it is now held for at least the TTL. */
    private boolean renew(Duration ttl) {
        if (ttl.isNegative() || ttl.isZero() || 0 < ttl.compareTo(LONGEST)) {
            throw new IllegalArgumentException("the TTL is " + ttl + "; it must be positive and at most 36500 days");
        }
        long allowanceMs = ALLOWANCE_MS;
        for (int writes = 0; writes < WRITES_MAX; writes++) {
            long startedMs = Clock.nowMs();
            heldUntilMs = Math.min(heldUntilMs, startedMs + ttl.toMillis());
            storedUntilMs = Math.max(storedUntilMs, startedMs + ttl.toMillis() + allowanceMs);
            OptionalLong written = write(Value.of(owner).ttl(ttl.plusMillis(allowanceMs)));
            if (written.isEmpty()) {
                findToken();
                if (token.isEmpty()) {
                    return false;
                }
                continue;
            }
            token = written;
            heldUntilMs = startedMs + ttl.toMillis() + allowanceMs;
            if (Clock.nowMs() - startedMs < allowanceMs) {
                return true;
            }
            allowanceMs *= 2;
        }
        throw new TimedOutException("the writes of the lock were too slow", null);
    }

    /** Returns the new token, unless the write has failed its condition or was not answered. */
    private OptionalLong write(Value value) {
        boolean wasInDoubt = isInDoubt;
        isInDoubt = true;
        try {
            OptionalLong written =
                    token.isEmpty() ? client.add(key, value) : client.compareAndSet(key, value, token.getAsLong());
            isInDoubt = wasInDoubt;
            return written;
        } catch (TimedOutException | OverloadedException unanswered) {
            return OptionalLong.empty();
        }
    }

    /** Follows a write that has failed or was not answered. */
    private void findToken() {
        token = isInDoubt ? storedToken() : OptionalLong.empty();
    }

    private OptionalLong storedToken() {
        Item item = client.getItem(key).orElse(null);
        return item != null && Arrays.equals(item.value(), owner) ? OptionalLong.of(item.token()) : OptionalLong.empty();
    }
}
