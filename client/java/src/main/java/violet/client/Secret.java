// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.nio.ByteBuffer;
import java.util.Arrays;
import javax.crypto.Mac;

/** The root of all encryption keys: HKDF-SHA-256 (RFC 5869) of the client key. It is immutable. */
final class Secret {
    /** Names the client key in a hello without revealing it. */
    final byte[] keyId;
    private final byte[] extracted;

    Secret(byte[] clientKey) {
        extracted = Wire.mac(Bytes.utf8("violet client encryption 1")).doFinal(clientKey);
        keyId = Arrays.copyOf(derive("key id", new byte[0]), Long.BYTES);
    }

    byte[] hello(byte kind) {
        return Wire.payload(Protocol.HELLO, null, ByteBuffer.allocate(1 + Long.BYTES).put(kind).put(keyId).array());
    }

    byte[] derive(String label, byte[] context) {
        Mac mac = Wire.mac(extracted);
        mac.update(Bytes.utf8(label));
        mac.update(context);
        return mac.doFinal(new byte[] {1});
    }
}
