// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.time.Duration;
import java.util.Arrays;
import java.util.OptionalLong;
import java.util.UUID;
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

    private final Violet client;
    private final byte[] key;
    private final byte[] owner = Bytes.utf8(UUID.randomUUID().toString());
    private OptionalLong token = OptionalLong.empty();
    private long heldUntilMs;
    /** The stored token may differ from {@link #token}, because a write was not answered. */
    private boolean isInDoubt;
    private boolean isReleased;

    Lease(Violet client, byte[] key) {
        this.client = client;
        this.key = key.clone();
    }

    void acquire(Duration ttl, Duration timeout) {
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
        if (token.isEmpty() || !renew(ttl)) {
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
                        return;
                    }
                } catch (TimedOutException | OverloadedException unanswered) {
                    isInDoubt = true;
                    mayHaveHeld = true;
                }
                findToken();
            }
        } catch (TimedOutException | OverloadedException unanswered) {
            // The TTL frees it.
            mayHaveHeld = true;
        } finally {
            token = OptionalLong.empty();
            if (wasInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
        // It may also have expired while the removal was under way.
        if (!(wasValid && (mayHaveHeld || heldUntilMs <= Clock.nowMs()))) {
            throw new LockLostException();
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
        Item item = isInDoubt ? client.getItem(key).orElse(null) : null;
        token = item != null && Arrays.equals(item.value(), owner) ? OptionalLong.of(item.token()) : OptionalLong.empty();
    }
}
