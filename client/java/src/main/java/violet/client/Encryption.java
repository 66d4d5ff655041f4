// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.net.SocketAddress;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import violet.client.Violet.Status;

/**
 * The encryption sessions of one UDP socket, one per node. A key and nonce never repeat: each session has keys
 * from new random bytes, even if its cookie is a replay, and only the socket's thread advances its counter.
 */
final class Encryption {
    static final int REQUEST_OVERHEAD_BYTES = CipherSession.REQUEST_HEAD_BYTES + Gcm.TAG_BYTES;

    private final Secret secret;
    private final int datagramsMax;
    private final Map<SocketAddress, CipherSession> current = new HashMap<>();
    /** By ID: the current sessions, and for late replies the last one of each node that has ended. */
    private final Map<Long, CipherSession> known = new HashMap<>();

    Encryption(Secret secret, int datagramsMax) {
        this.secret = secret;
        this.datagramsMax = datagramsMax;
    }

    /** Returns the encrypted request. Without a session it returns a hello, which has only the request's ID. */
    byte[] protect(byte[] request, SocketAddress node, long now) {
        if (hasSession(node, now)) {
            return current.get(node).encrypt(request, now);
        }
        // The ID follows the tag and length of the envelope's first field.
        return Wire.envelope(
            Arrays.copyOfRange(request, 2, 2 + Protocol.ID_BYTES), secret.hello(CipherSession.CLIENT_KIND));
    }

    /** Also ends a session that is used up or idle. */
    boolean hasSession(SocketAddress node, long now) {
        CipherSession session = current.get(node);
        if (session != null && (Protocol.COOKIE_USED_FOR_MS <= now - session.openedAtMs
                || datagramsMax <= session.sent || Session.isIdle(session.usedAtMs))) {
            end(session);
        }
        return current.containsKey(node);
    }

    /** Opens a session with the cookie of a refusal, unless there is one. Returns whether to resend. */
    boolean accept(Reply refusal, SocketAddress node, long now) {
        if (refusal.status != Protocol.ENCRYPTION_REQUIRED || refusal.value.length != Protocol.COOKIE_BYTES) {
            return false;
        }
        if (!hasSession(node, now)) {
            known.values().removeIf(old -> 2 * Protocol.COOKIE_USED_FOR_MS < now - old.openedAtMs);
            current.values().removeIf(old -> !known.containsKey(old.id));
            CipherSession session = new CipherSession(secret, Bytes.randomBytes(16), refusal.value, node, now);
            current.put(node, session);
            known.put(session.id, session);
        }
        return true;
    }

    private void end(CipherSession session) {
        if (current.remove(session.node, session)) {
            known.values().removeIf(old -> old != session && old.node.equals(session.node));
        }
    }

    /** Reads an authentic reply or a plaintext refusal; null for anything else. It also handles resets. */
    Reply receive(byte[] datagram, String server) {
        if (datagram.length <= Protocol.ID_BYTES || !Bytes.startsWith(datagram, Protocol.SEAL_MAGIC)) {
            return refusal(datagram, server);
        }
        int kind = datagram[Protocol.SEAL_MAGIC.length];
        int code = datagram[Protocol.ID_BYTES];
        CipherSession session = known.get(ByteBuffer.wrap(datagram).getLong(Protocol.SEAL_MAGIC.length + 1));
        if (session != null && kind == CipherSession.REPLY_KIND) {
            byte[] plaintext = session.decrypt(datagram);
            Reply reply = plaintext == null ? null : Wire.reply(plaintext, plaintext.length, server);
            if (reply != null) {
                reply.isAuthentic = true;
            }
            return reply;
        }
        // With the command of a request, it is no reset but a reflection.
        if (session == null || kind != CipherSession.CLIENT_KIND || code == CipherSession.COMMAND) {
            return null;
        }
        end(session);
        byte[] rest = Arrays.copyOfRange(datagram, Protocol.ID_BYTES + 1, datagram.length);
        return code == Protocol.ENCRYPTION_REQUIRED ? refusal(rest, server) : null;
    }

    private static Reply refusal(byte[] plaintext, String server) {
        Reply reply = Wire.reply(plaintext, plaintext.length, server);
        if (reply == null || Protocol.isPlaintextRefusal(reply.status)) {
            return reply;
        }
        reply.rejectsHello = reply.status == Status.UNKNOWN_COMMAND || Protocol.REFUSALS.containsKey(reply.status);
        reply.status = Protocol.CANNOT_ENCRYPT;
        return reply.rejectsHello ? reply : null;
    }
}
