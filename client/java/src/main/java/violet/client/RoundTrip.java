// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

/** Estimates a retransmission timeout as TCP does (RFC 6298). */
final class RoundTrip {
    /** Above the usual scheduling delays of a busy host. */
    private static final long TIMEOUT_MS_MIN = 50;
    private static final long TIMEOUT_MS_MAX = 1_000;

    private double smoothedMs = -1;
    private double deviationMs;
    private boolean wasRaised;
    volatile long timeoutMs;

    RoundTrip(long timeoutMs) {
        this.timeoutMs = timeoutMs;
    }

    synchronized void onSample(long sampleMs) {
        boolean isFirst = smoothedMs < 0;
        deviationMs = isFirst ? sampleMs / 2.0 : (3 * deviationMs + Math.abs(sampleMs - smoothedMs)) / 4;
        smoothedMs = isFirst ? sampleMs : (7 * smoothedMs + sampleMs) / 8;
        long estimateMs = (long) (smoothedMs + Math.max(4 * deviationMs, smoothedMs / 4));
        timeoutMs = Math.min(Math.max(TIMEOUT_MS_MIN, estimateMs), TIMEOUT_MS_MAX);
    }

    /** Whether a reply so soon after a retry answers the retry. Without a sample, a longer wait must confirm it. */
    synchronized boolean isPrompt(long sinceRetryMs) {
        return sinceRetryMs <= timeoutMs / 8 && (smoothedMs < 0 ? wasRaised : sinceRetryMs <= 2 * (smoothedMs + 1));
    }

    /** The reply may belong to any attempt. Waiting a little longer next time yields a true sample. */
    synchronized void onAmbiguousSample(long elapsedMs, long sinceRetryMs) {
        if (isPrompt(sinceRetryMs)) {
            // The retry was answered promptly, which suggests loss. Longer waits would leave fewer attempts.
            return;
        }
        wasRaised = sinceRetryMs <= timeoutMs / 8;
        long raisedMs = Math.min(elapsedMs + elapsedMs / 8, 2 * timeoutMs);
        timeoutMs = Math.min(Math.max(timeoutMs, raisedMs), TIMEOUT_MS_MAX);
    }
}
